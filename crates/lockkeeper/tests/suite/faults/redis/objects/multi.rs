//! The multi mutex over a bad network and next to Redisson's locks.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, MultiLock, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;

use crate::fixture::clock::SteeredClock;
use crate::fixture::{ProxiedRedis, SOON, soon, spawn, wait_for_quiet_waiters};

const NAMES: [&str; 3] = ["several:a", "several:b", "several:c"];

fn several(keeper: &Keeper) -> MultiLock {
    keeper.multi_lock(NAMES)
}

/// A keeper behind the proxy, with the scripts loaded.
async fn ready(redis: &ProxiedRedis) -> Keeper {
    let keeper = redis.behind_proxy().await;
    let guard = keeper.multi_lock(["warm"]).lock().await.unwrap();
    guard.unlock().await.unwrap();
    keeper
}

async fn wait_for_cleanup_of_all(redis: &ProxiedRedis) {
    for name in NAMES {
        redis.wait_for_cleanup(name).await;
    }
}

/// A zero wait makes one full attempt, however long that takes. From redisson/redisson#4033.
#[test(stores, multi_thread)]
async fn a_zero_wait_takes_free_names_on_a_slow_network() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = ready(&redis).await;
    let _slow = redis
        .proxy()
        .on(Matcher::any())
        .delay_requests(Duration::from_millis(2));

    let guard = soon("an attempt", several(&keeper).max_wait(Duration::ZERO).lock())
        .await
        .unwrap();
    let error = soon("an attempt", several(&keeper).max_wait(Duration::ZERO).lock())
        .await
        .unwrap_err();
    assert_matches!(error, Error::Busy { .. });
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// The server has every name before the client has any reply.
#[test(stores, multi_thread)]
async fn ten_free_names_take_one_round_trip() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let names: Vec<_> = (0..10).map(|number| format!("ten:{number}")).collect();
    let ten = keeper.multi_lock(&names);

    // This loads the scripts.
    ten.lock().await.unwrap().unlock().await.unwrap();

    // Holds all replies back until `count` of the names exist on the server.
    let without_replies_until = async |count: usize| {
        let replies = redis.proxy().on(Matcher::any()).hold_replies();
        let is_reached = async || redis.ask::<usize>(cmd("EXISTS").arg(&names)).await == count;
        wait_until("all requests", SOON, is_reached).await;
        replies.release();
    };

    let ((), guard) = tokio::join!(biased; without_replies_until(10), ten.lock());
    let ((), unlocked) = tokio::join!(biased; without_replies_until(0), guard.unwrap().unlock());
    unlocked.unwrap();
}

/// Redisson holds one name re-entrantly. The waiter leaves that lock unchanged and wakes at its release.
#[test(stores, multi_thread)]
async fn a_lock_of_redissons_keeps_all_out_and_wakes_when_it_is_freed() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis
        .behind_proxy_with(Keeper::builder().clock(SteeredClock::too_slow_for_polls()), "")
        .await;

    let () = redis
        .ask(cmd("HSET").arg(NAMES[1]).arg("a-java-service:17").arg(2))
        .await;
    let () = redis.ask(cmd("PEXPIRE").arg(NAMES[1]).arg(60_000)).await;

    match several(&keeper).try_lock().await {
        Err(Error::Busy { name, .. }) => assert_eq!(name, NAMES[1]),
        other => panic!("{other:?}"),
    }

    let mutex = several(&keeper);
    let waiter = spawn(async move { mutex.lock().await });
    redis.wait_for_subscriber(NAMES[1]).await;
    for name in [NAMES[0], NAMES[2]] {
        wait_until("the other names", SOON, async || !redis.is_locked(name).await).await;
    }
    let count: u32 = redis.ask(cmd("HGET").arg(NAMES[1]).arg("a-java-service:17")).await;
    assert_eq!(count, 2);
    wait_for_quiet_waiters(&keeper, 1).await;

    // Redisson releases its lock.
    let () = redis.ask(cmd("DEL").arg(NAMES[1])).await;
    let channel = format!("redisson_lock__channel:{{{}}}", NAMES[1]);
    let _: u32 = redis.ask(cmd("PUBLISH").arg(channel).arg("0")).await;
    let guard = soon("the woken waiter", waiter).await.unwrap().unwrap();

    for (name, owner) in guard.names().zip(guard.owners()) {
        let holds: u32 = redis.ask(cmd("HGET").arg(name).arg(owner)).await;
        assert_eq!(holds, 1, "as Redisson's lock stores it");
    }

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    wait_for_cleanup_of_all(&redis).await;
}
