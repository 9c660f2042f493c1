//! Optimistic updates.

use std::sync::atomic::AtomicUsize;

use lockkeeper_testkit::wait_until;
use redis::{Commands, Connection};

use super::*;
use crate::backend::redis::optimistic::Changes;
use crate::base::kind::ObjectKind;
use crate::error::{Effect, Refusal};

/// The blocking connection of another client, which changes keys from inside the synchronous decision closure.
fn meddler(redis: &EngineOnRedis) -> Connection {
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
    let redis = EngineOnRedis::new().await;
    redis.ask::<()>(&["SET", "a", "1", "PX", "50000"]).await;
    redis.ask::<()>(&["SET", "gone", "x"]).await;

    let outcome = redis
        .engine
        .updates()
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
async fn a_decision_not_to_write_writes_nothing() {
    let redis = EngineOnRedis::new().await;
    let outcome = redis
        .engine
        .updates()
        .update(&["a"], |values, _| values[0].is_none())
        .await;
    assert!(outcome.unwrap());
    assert_eq!(
        redis.engine.updates().update(&[] as &[&str], |_, _| 7).await.unwrap(),
        7
    );
    assert!(redis.server.keys().await.is_empty());
}

#[test(wire)]
async fn a_change_in_between_is_seen_and_decided_anew() {
    let redis = EngineOnRedis::new().await;
    let mut meddler = meddler(&redis);
    let mut shown = Vec::new();

    // The update adds 1. During its first two attempts, another client adds 10.
    let outcome = redis
        .engine
        .updates()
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
async fn a_conflict_every_time_is_reported_and_nothing_is_written() {
    let redis = EngineOnRedis::new().await;
    let mut meddler = meddler(&redis);

    let outcome = redis
        .engine
        .updates()
        .clone()
        .attempts(4)
        .update(&["a"], |values, changes| {
            let seen = number(values[0].as_ref());
            let _: () = meddler.set("a", seen + 1).unwrap();
            changes.set("a", "ours");
            changes.set("b", "ours");
        })
        .await;

    assert!(
        matches!(outcome, Err(Error::AttemptsExhausted { attempts: 4, .. })),
        "{outcome:?}"
    );
    assert_eq!(redis.ask::<u64>(&["GET", "a"]).await, 4);
    assert!(!redis.ask::<bool>(&["EXISTS", "b"]).await);
}

#[test(wire)]
async fn no_update_is_lost_among_many() {
    const WORKERS: u64 = 6;
    const UPDATES_PER_WORKER: u64 = 20;

    let redis = EngineOnRedis::new().await;
    let updates = redis.engine.updates().clone().attempts(1000);

    let workers: Vec<_> = (0..WORKERS)
        .map(|_| {
            let updates = updates.clone();
            tokio::spawn(async move {
                for _ in 0..UPDATES_PER_WORKER {
                    updates
                        .update(&["stock"], |values, changes| {
                            let next = number(values[0].as_ref()) + 1;
                            changes.set("stock", next.to_string());
                        })
                        .await
                        .unwrap();
                }
            })
        })
        .collect();

    for worker in workers {
        worker.await.unwrap();
    }
    assert_eq!(redis.ask::<u64>(&["GET", "stock"]).await, WORKERS * UPDATES_PER_WORKER);

    // Each running update had a connection of its own. The pool keeps at most four of them for later updates.
    wait_until(
        "one connection for the keeper, and four kept",
        LONG_TIMEOUT,
        async || {
            let clients = redis.server.client_list().await;
            let ours = clients
                .iter()
                .filter(|client| client.name().contains(":lockkeeper-"))
                .count();
            if ours <= 1 + 4 { Ok(()) } else { Err(ours) }
        },
    )
    .await;
}

/// The key's name has a newline, which the error must escape so that it cannot forge a log line.
#[test(wire)]
async fn another_kind_of_key_is_reported() {
    let redis = EngineOnRedis::new().await;
    redis.ask::<u64>(&["RPUSH", "list\n", "x"]).await;

    let decide = |_: &[_], _: &mut Changes| -> u8 { panic!("there is nothing to show") };
    let error = redis
        .engine
        .updates()
        .update(&["a", "list\n"], decide)
        .await
        .unwrap_err();

    let Error::WrongKind { name, wanted, found } = error else {
        panic!("{error:?}")
    };
    assert_eq!(name, "list\\n");
    assert_eq!([wanted, found], ["string", "list"].map(ObjectKind::Other));
}

#[test(wire)]
async fn a_full_server_refuses_the_whole() {
    let redis = EngineOnRedis::new().await;
    redis.ask::<()>(&["SET", "gone", "x"]).await;
    redis.ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;

    let decide = |_: &[_], changes: &mut Changes| {
        changes.delete("gone");
        changes.set("a", "1");
    };
    let outcome = redis.engine.updates().update(&["a"], decide).await;
    assert!(
        matches!(
            &outcome,
            Err(Error::Refused {
                refusal: Refusal::OutOfMemory,
                effect: Effect::None,
                ..
            })
        ),
        "{outcome:?}"
    );
    assert!(redis.ask::<bool>(&["EXISTS", "gone"]).await);
}

/// Dropping an update closes its connection, so that its `WATCH` cannot fail a later update.
#[test(wire)]
async fn a_dropped_update_leaves_nothing_watched() {
    let redis = EngineOnRedis::new().await;
    let updates = redis.engine.updates();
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
    let redis = EngineOnRedis::new().await;
    let write = |_: &[_], changes: &mut Changes| changes.set("a", "1");
    redis.engine.updates().update(&["a"], write).await.unwrap();

    // The server closes the connection that the pool has kept. The next update opens a new one.
    redis.ask::<u64>(&["CLIENT", "KILL", "TYPE", "normal"]).await;
    redis.engine.updates().update(&["a"], write).await.unwrap();

    // If no new one can be opened, the update fails before it writes anything.
    redis.server.kill();
    let outcome = redis.engine.updates().update(&["a"], write).await;
    assert!(
        matches!(
            &outcome,
            Err(Error::Unreachable {
                effect: Effect::None,
                ..
            })
        ),
        "{outcome:?}"
    );
}
