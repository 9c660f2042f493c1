//! Optimistic updates.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::{join_all, poll_immediate};
use lockkeeper::redis::{Changes, Updates};
use lockkeeper::{Effect, Error, Keeper, ObjectKind, Refusal};
use lockkeeper_testkit::{RedisServer, Relay, wait_until};
use redis::{Commands, Connection, FromRedisValue, cmd};

use crate::fixture::{LONG_TIMEOUT, assert_unreachable, spawn};

/// How many updates of a keeper run at once.
const SLOTS: usize = 16;

/// A server, and a keeper that reaches it through a relay.
struct UpdatedRedis {
    keeper: Keeper,
    updates: Updates,
    relay: Relay,
    server: RedisServer,
}

impl UpdatedRedis {
    async fn new() -> Self {
        let server = RedisServer::start();
        let relay = Relay::start(server.address());
        let url = format!("redis://{}", relay.address());
        let keeper = Keeper::builder().record_process(false).connect(&url).await.unwrap();
        let updates = keeper.optimistic().unwrap();
        Self {
            keeper,
            updates,
            relay,
            server,
        }
    }

    async fn ask<T: FromRedisValue>(&self, words: &[&str]) -> T {
        self.server.query(cmd(words[0]).arg(&words[1..])).await
    }
}

async fn sell_one(updates: Updates) -> Result<(), Error> {
    let count = |values: &[Option<Vec<u8>>], changes: &mut Changes| {
        changes.set("sold", (number(values[0].as_ref()) + 1).to_string());
    };
    updates.update(&["sold"], count).await
}

async fn sell_to_crowd(updates: &Updates, buyers: usize) -> Vec<Result<(), Error>> {
    let sales = join_all((0..buyers).map(|_| spawn(sell_one(updates.clone())))).await;
    sales.into_iter().map(Result::unwrap).collect()
}

/// The blocking connection of another client, which changes keys from inside the synchronous decision closure.
fn meddler(redis: &UpdatedRedis) -> Connection {
    redis::Client::open(redis.server.url())
        .unwrap()
        .get_connection()
        .unwrap()
}

fn number(value: Option<&Vec<u8>>) -> u64 {
    value.map_or(0, |text| String::from_utf8_lossy(text).parse().unwrap())
}

#[test(wire)]
async fn values_are_shown_and_changes_are_made_together() {
    let redis = UpdatedRedis::new().await;
    redis.ask::<()>(&["SET", "a", "1", "PX", "50000"]).await;
    redis.ask::<()>(&["SET", "gone", "x"]).await;

    let outcome = redis
        .updates
        .update(&["a", "none", "gone"], |values, changes| {
            assert_eq!(values, [Some(b"1".to_vec()), None, Some(b"x".to_vec())]);
            changes.set("a", "2");
            changes.set("none", vec![0, 255]);
            changes.set_for("short", "s", Duration::from_millis(40_000));
            changes.delete("gone");
            "done"
        })
        .await;
    assert_eq!(outcome.unwrap(), "done");

    // `set` keeps a key's TTL, and gives a new key none. The ranges allow 5 s for the test itself.
    let kept: i64 = redis.ask(&["PTTL", "a"]).await;
    let short: i64 = redis.ask(&["PTTL", "short"]).await;
    assert!((45_000..=50_000).contains(&kept));
    assert!((35_000..=40_000).contains(&short));
    assert_eq!(redis.ask::<i64>(&["PTTL", "none"]).await, -1);
    assert_eq!(redis.ask::<Vec<u8>>(&["GET", "none"]).await, [0, 255]);
    assert_eq!(redis.ask::<String>(&["GET", "a"]).await, "2");
    assert!(!redis.ask::<bool>(&["EXISTS", "gone"]).await);
}

#[test(wire)]
async fn an_endless_life_does_not_leave_an_update_half_written() {
    let redis = UpdatedRedis::new().await;
    let write = |_: &[_], changes: &mut Changes| {
        changes.set("stock", "0");
        changes.set_for("order", "placed", Duration::MAX);
    };

    redis.updates.update(&["stock"], write).await.unwrap();
    assert_eq!(redis.ask::<String>(&["GET", "order"]).await, "placed");
}

#[test(wire)]
async fn a_decision_not_to_write_writes_nothing() {
    let redis = UpdatedRedis::new().await;
    let outcome = redis.updates.update(&["a"], |values, _| values[0].is_none()).await;
    assert!(outcome.unwrap());
    assert_eq!(redis.updates.update(&[] as &[&str], |_, _| 7).await.unwrap(), 7);
    assert!(redis.server.keys().await.is_empty());
}

#[test(wire)]
async fn a_change_in_between_is_seen_and_decided_anew() {
    let redis = UpdatedRedis::new().await;
    let mut meddler = meddler(&redis);
    let mut shown = Vec::new();

    // The update adds 1. During its first two attempts, another client adds 10.
    let outcome = redis
        .updates
        .update(&["a"], |values, changes| {
            let seen = number(values[0].as_ref());
            shown.push(seen);
            if shown.len() < 3 {
                let _: () = meddler.set("a", seen + 10).unwrap();
            }
            changes.set("a", (seen + 1).to_string());
            seen + 1
        })
        .await;

    assert_eq!(outcome.unwrap(), 21);
    assert_eq!(shown, [0, 10, 20]);
    assert_eq!(redis.ask::<u64>(&["GET", "a"]).await, 21);
}

#[test(wire)]
async fn an_update_without_changes_is_checked_only_if_it_reads_several_keys() {
    let redis = UpdatedRedis::new().await;
    let updates = redis.updates.clone().attempts(2);
    let mut meddler = meddler(&redis);
    let mut meddle = |_: &[_], _: &mut Changes| meddler.incr::<_, _, u64>("a", 1).unwrap();

    let of_one_key = updates.update(&["a"], &mut meddle).await;
    let of_two_keys = updates.update(&["a", "b"], &mut meddle).await;
    let undisturbed = updates
        .update(&["a", "b"], |values, _| number(values[0].as_ref()))
        .await;

    assert_eq!(of_one_key.unwrap(), 1);
    assert_matches!(of_two_keys, Err(Error::AttemptsExhausted { attempts: 2, .. }));
    assert_eq!(undisturbed.unwrap(), 3);
}

#[test(wire)]
async fn an_unanswered_check_of_an_update_without_changes_has_no_effect() {
    let redis = UpdatedRedis::new().await;

    let outcome = redis.updates.update(&["a", "b"], |_, _| redis.server.kill()).await;

    let error = outcome.unwrap_err();
    assert_unreachable(&error);
    assert_eq!(error.effect(), Effect::None);
}

#[test(wire)]
async fn a_conflict_every_time_is_reported_and_nothing_is_written() {
    let redis = UpdatedRedis::new().await;
    let mut meddler = meddler(&redis);

    let outcome = redis
        .updates
        .clone()
        .attempts(4)
        .update(&["a"], |values, changes| {
            let seen = number(values[0].as_ref());
            let _: () = meddler.set("a", seen + 1).unwrap();
            changes.set("a", "ours");
            changes.set("b", "ours");
        })
        .await;

    assert_matches!(outcome, Err(Error::AttemptsExhausted { attempts: 4, .. }));
    assert_eq!(redis.ask::<u64>(&["GET", "a"]).await, 4);
    assert!(!redis.ask::<bool>(&["EXISTS", "b"]).await);
}

#[test(wire)]
async fn no_update_is_lost_among_many() {
    let redis = UpdatedRedis::new().await;
    let before = redis.relay.accepted();

    for sale in sell_to_crowd(&redis.updates.clone().attempts(1_000), 200).await {
        sale.unwrap();
    }

    assert_eq!(redis.ask::<u64>(&["GET", "sold"]).await, 200);
    let opened = redis.relay.accepted() - before;
    assert_in_time!(opened <= SLOTS, "{opened} connections");
}

#[test(long, multi_thread)]
async fn most_of_a_thousand_buyers_succeed_with_the_default_attempts() {
    let redis = UpdatedRedis::new().await;

    let began = Instant::now();
    let sold = sell_to_crowd(&redis.updates, 1_000).await.iter().flatten().count();
    note!("{sold} sold in {:?}", began.elapsed());

    assert!(sold > 950);
    assert_eq!(redis.ask::<usize>(&["GET", "sold"]).await, sold);
}

#[test(long, multi_thread)]
async fn a_crowd_fails_without_effect_on_a_frozen_server() {
    let redis = UpdatedRedis::new().await;
    redis.server.freeze();

    let began = Instant::now();
    for sale in sell_to_crowd(&redis.updates, 1_000).await {
        let error = sale.unwrap_err();
        assert_unreachable(&error);
        assert_eq!(error.effect(), Effect::None);
    }
    note!("{} connections in {:?}", redis.relay.accepted(), began.elapsed());
    assert_in_time!(
        began.elapsed() < Duration::from_secs(20),
        "the queue has waited too long"
    );

    redis.server.thaw();
    sell_one(redis.updates.clone()).await.unwrap();
    assert_eq!(redis.ask::<u64>(&["GET", "sold"]).await, 1);
}

#[test(wire)]
async fn callers_that_give_up_while_connecting_open_no_further_connections() {
    let redis = UpdatedRedis::new().await;
    let before = redis.relay.accepted();

    redis.relay.hold();
    for _ in 0..4 * SLOTS {
        assert!(poll_immediate(sell_one(redis.updates.clone())).await.is_none());
    }
    redis.relay.release();
    sell_one(redis.updates.clone()).await.unwrap();

    let opened = redis.relay.accepted() - before;
    assert_in_time!(opened <= SLOTS, "{opened} connections");
}

#[test(wire)]
async fn a_cancelled_update_costs_no_connection() {
    let redis = UpdatedRedis::new().await;
    let once = redis.updates.clone().attempts(1);
    let before = redis.relay.accepted();

    for _ in 0..4 * SLOTS {
        sell_one(once.clone()).await.unwrap();
        drop(poll_immediate(once.update(&["sold"], |_, _| ())).await);
    }

    let opened = redis.relay.accepted() - before;
    assert_in_time!(opened <= SLOTS, "{opened} connections");
}

#[test(timed)]
async fn the_connections_of_a_burst_close_again_except_for_one() {
    let redis = UpdatedRedis::new().await;
    let count_connections = async || {
        let clients = redis.server.client_list().await;
        clients.iter().filter(|client| client.command() == "exec").count()
    };

    sell_to_crowd(&redis.updates, 4 * SLOTS).await;

    assert_in_time!(count_connections().await > 1, "the burst was too slow");
    wait_until("one connection", LONG_TIMEOUT, async || count_connections().await == 1).await;
}

#[test(wire)]
async fn an_update_behind_others_that_are_not_polled_blames_the_queue() {
    let redis = UpdatedRedis::new().await;
    let mut stalled: Vec<_> = (0..SLOTS).map(|_| Box::pin(sell_one(redis.updates.clone()))).collect();
    for sale in &mut stalled {
        assert!(poll_immediate(sale).await.is_none());
    }

    tokio::time::pause();
    let error = sell_one(redis.updates.clone()).await.unwrap_err();

    assert_unreachable(&error);
    assert_eq!(error.effect(), Effect::None);
    assert!(error.to_string().contains("queue"), "{error}");
}

#[test(wire)]
async fn close_ends_the_updates_that_have_not_sent_their_changes() {
    let redis = UpdatedRedis::new().await;
    let mut sales: Vec<_> = (0..2 * SLOTS)
        .map(|_| Box::pin(sell_one(redis.updates.clone())))
        .collect();
    redis.relay.hold();
    for sale in &mut sales {
        assert!(poll_immediate(sale).await.is_none());
    }

    redis.relay.release();
    redis.keeper.close().await;

    for sale in join_all(sales).await {
        assert_matches!(sale, Err(Error::Closed));
    }
    assert!(redis.server.keys().await.is_empty());
}

/// The key's name has a newline, which the error must escape so that it cannot forge a log line.
#[test(wire)]
async fn another_kind_of_key_is_reported() {
    let redis = UpdatedRedis::new().await;
    redis.ask::<u64>(&["RPUSH", "list\n", "x"]).await;

    let decide = |_: &[_], _: &mut Changes| -> u8 { panic!("there is nothing to show") };
    let error = redis.updates.update(&["a", "list\n"], decide).await.unwrap_err();

    let Error::WrongKind {
        name, wanted, found, ..
    } = error
    else {
        panic!("{error:?}")
    };
    assert_eq!(name, "list\\n");
    assert_eq!([wanted, found], ["string", "list"].map(ObjectKind::Other));
}

#[test(wire)]
async fn a_full_server_refuses_the_whole() {
    let redis = UpdatedRedis::new().await;
    redis.ask::<()>(&["SET", "gone", "x"]).await;
    redis.ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;

    let decide = |_: &[_], changes: &mut Changes| {
        changes.delete("gone");
        changes.set("a", "1");
    };
    let outcome = redis.updates.update(&["a"], decide).await;
    assert_matches!(
        &outcome,
        Err(Error::Refused {
            refusal: Refusal::OutOfMemory,
            effect: Effect::None,
            ..
        })
    );
    assert!(redis.ask::<bool>(&["EXISTS", "gone"]).await);
}

/// The `WATCH` of a dropped update must not fail a later update on the same connection.
#[test(wire)]
async fn a_dropped_update_leaves_nothing_watched() {
    let redis = UpdatedRedis::new().await;
    let updates = &redis.updates;
    let write = |_: &[_], changes: &mut Changes| changes.set("mine", "1");
    updates.update(&["mine"], write).await.unwrap();

    for _ in 0..5 {
        let attempts = &AtomicUsize::new(0);
        let mut meddler = meddler(&redis);
        let update = updates.update(&["watched"], move |_, changes| {
            attempts.fetch_add(1, Ordering::Relaxed);
            // Force a conflict, so that the update keeps retrying.
            let _: () = meddler.incr("watched", 1).unwrap();
            changes.set("watched", "x");
        });

        // The update is dropped at its third attempt, long before its limit of 16.
        let third_attempt = async {
            while attempts.load(Ordering::Relaxed) < 3 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            outcome = update => panic!("{outcome:?}"),
            () = third_attempt => {}
        }

        // An old `WATCH` would make this write a conflict for the next update, which has only one attempt.
        redis.ask::<u64>(&["INCR", "watched"]).await;
        let once = updates.clone().attempts(1);
        once.update(&["mine"], write).await.unwrap();
    }
}

#[test(wire)]
async fn a_kept_connection_that_was_cut_is_replaced() {
    let redis = UpdatedRedis::new().await;
    let write = |_: &[_], changes: &mut Changes| changes.set("a", "1");
    redis.updates.update(&["a"], write).await.unwrap();

    // The server closes the connection that the pool has kept. The next update opens a new one.
    redis.server.disconnect_clients().await;
    redis.updates.update(&["a"], write).await.unwrap();

    // If no new one can be opened, the update fails before it writes anything.
    redis.server.kill();
    let outcome = redis.updates.update(&["a"], write).await;
    assert_matches!(
        &outcome,
        Err(Error::Unreachable {
            effect: Effect::None,
            ..
        })
    );
}
