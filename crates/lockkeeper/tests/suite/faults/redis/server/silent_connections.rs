//! Connections that die without a reset while new connections work, as when a firewall drops its state.

use std::time::{Duration, Instant};

use futures_util::future::select_all;
use lockkeeper::{Keeper, Layout, Lease, MutexGuard, Unlocked};
use lockkeeper_testkit::{Matcher, Rule, wait_until};

use crate::fixture::{ProxiedRedis, SOON, ms, soon};

/// Black-holes all open connections.
fn silence(redis: &ProxiedRedis) -> Rule {
    silence_until(redis, redis.proxy().connections())
}

/// Black-holes all connections up to number `connections`.
fn silence_until(redis: &ProxiedRedis, connections: u64) -> Rule {
    let old = Matcher::any().when(move |request| request.connection <= connections);
    redis.proxy().on(old).black_hole()
}

/// Asserts that no hold is lost within `length`.
async fn assert_kept(guards: &[MutexGuard], length: Duration) {
    let losses = select_all(guards.iter().map(|guard| Box::pin(guard.lost())));
    if let Ok((reason, index, _)) = tokio::time::timeout(length, losses).await {
        panic!("{}: {reason}", guards[index].name());
    }
}

/// For every lease length, renewal moves to a new connection in time, repeatedly.
#[test(long, multi_thread)]
async fn holds_outlive_silent_connections() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let mut guards = Vec::new();
    for lease in [ms(500), ms(2_000), ms(7_000)] {
        // Use one keeper per hold, so that no hold profits from another's reconnect.
        let mutex = redis.behind_proxy().await.mutex(format!("{lease:?}"));
        guards.push(mutex.lease(Lease::renewed(lease)).lock().await.unwrap());
    }

    for _ in 0..3 {
        // The first new connection hangs too, as after a lost packet.
        let silent = silence_until(&redis, redis.proxy().connections() + 1);
        assert_kept(&guards, ms(3_000)).await;
        silent.fired().await;
    }
}

/// Waits for a new connection whose `HELLO` is in the black hole.
async fn wait_for_failed_attempt_to_connect(redis: &ProxiedRedis) {
    let proxy = redis.proxy();
    let connections_before = proxy.connections();
    let hellos_before = proxy.requests_of("HELLO");

    wait_until("an attempt", SOON, async || {
        proxy.connections() > connections_before && proxy.requests_of("HELLO") > hellos_before
    })
    .await;
}

/// The keeper's next regular attempt to connect would come too late for the new hold.
#[test(long, multi_thread)]
async fn a_renewal_does_not_wait_for_an_attempt_from_an_outage() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = Keeper::connect(&format!("{}?connect-timeout=30s", redis.proxy().url())).await;
    let keeper = keeper.unwrap();
    let guard = redis.mutex(&keeper, "before").lock().await.unwrap();

    // The dropped guard makes the keeper try to reconnect in the background, for its release.
    let _outage = redis.proxy().on(Matcher::any()).black_hole();
    drop(guard);
    tokio::time::sleep(ms(3_000)).await;

    // The outage ends just when one more of those attempts hangs.
    wait_for_failed_attempt_to_connect(&redis).await;
    redis.proxy().clear();

    let lease = ms(1_500);
    let guard = keeper.mutex("next").lease(Lease::renewed(lease)).lock().await.unwrap();
    assert_kept(&[guard], lease * 3 / 2).await;
}

/// Black-holes the open connections and asserts that `call` still finishes within the response timeout.
async fn assert_bypasses_silence<T>(redis: &ProxiedRedis, what: &str, call: impl Future<Output = T>) -> T {
    let silent = silence(redis);
    let started = Instant::now();
    let outcome = soon(what, call).await;
    assert_in_time!(started.elapsed() < ms(2_000), "{what}: {:?}", started.elapsed());
    silent.fired().await;
    outcome
}

#[test(timed, multi_thread)]
async fn calls_find_their_way_around_a_silent_connection() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let mutex = redis.mutex(&keeper, "found");

    let guard = assert_bypasses_silence(&redis, "a try", mutex.try_lock())
        .await
        .unwrap();
    assert_bypasses_silence(&redis, "an extension", guard.extend(ms(40_000)))
        .await
        .unwrap();
    let seen = assert_bypasses_silence(&redis, "a check", keeper.inspect("found"))
        .await
        .unwrap();
    assert_eq!(seen.holders[0].owner, guard.owner());

    let freed = assert_bypasses_silence(&redis, "an unlock", guard.unlock()).await;
    assert_eq!(freed.unwrap(), Unlocked::Freed);

    let guard = assert_bypasses_silence(&redis, "a lock", mutex.lock()).await.unwrap();
    let freeing = async {
        drop(guard);
        wait_until("a free lock", SOON, async || !redis.is_locked("found").await).await;
    };
    assert_bypasses_silence(&redis, "a drop", freeing).await;

    // This pair waits for the dropped guard's release, whose reply may still be in flight.
    mutex.lock().await.unwrap().unlock().await.unwrap();

    let short = mutex.max_wait(ms(500));
    let guard = assert_bypasses_silence(&redis, "a short wait", short.lock())
        .await
        .unwrap();
    guard.unlock().await.unwrap();
}
