//! Connections that die without a reset while new connections work, as when a firewall drops its state.

use std::time::{Duration, Instant};

use futures_util::future::select_all;
use lockkeeper::{Keeper, Layout, Lease, MutexGuard, Unlocked};
use lockkeeper_testkit::{Matcher, Rule, free_address, wait_until};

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

/// No lock was held during the outage, so the keeper has not noticed that its renewal connection is dead.
#[test(timed, multi_thread)]
async fn the_next_hold_after_an_outage_survives() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let mutex = redis.behind_proxy().await.mutex("next");

    silence(&redis);
    wait_until("a lock afterwards", SOON, async || mutex.try_lock().await.map(drop)).await;

    let guard = mutex.lease(Lease::renewed(ms(1_500))).lock().await.unwrap();
    assert_kept(&[guard], ms(4_000)).await;
}

/// Waits for a new connection whose `HELLO` is in the black hole, or which was closed.
async fn wait_for_failed_attempt_to_connect(redis: &ProxiedRedis) {
    let proxy = redis.proxy();
    let connections_before = proxy.connections();
    let hellos_before = proxy.requests_of("HELLO");

    let has_failed = || proxy.requests_of("HELLO") > hellos_before || proxy.open_connections() == 0;
    wait_until("an attempt", SOON, async || {
        proxy.connections() > connections_before && has_failed()
    })
    .await;
}

/// Asserts that a hold with `lease`, acquired right after an outage, is renewed in time.
///
/// 1. The outage begins. A dropped guard makes the keeper try to reconnect in the background, for its release.
/// 2. After `length`, the outage ends, just when one more of those attempts has failed.
/// 3. The keeper's next regular attempt would come too late for the new hold, so its renewal must not wait for that.
async fn assert_next_hold_survives(redis: &ProxiedRedis, outage: impl FnOnce(), length: Duration, lease: Duration) {
    let keeper = Keeper::connect(&format!("{}?connect-timeout=30s", redis.proxy().url())).await;
    let keeper = keeper.unwrap();
    let guard = redis.mutex(&keeper, "before").lock().await.unwrap();

    outage();
    drop(guard);
    tokio::time::sleep(length).await;
    wait_for_failed_attempt_to_connect(redis).await;

    // The outage ends.
    redis.proxy().clear();
    redis.proxy().set_upstream(redis.server().address());

    let guard = keeper.mutex("next").lease(Lease::renewed(lease)).lock().await.unwrap();
    assert_kept(&[guard], lease * 3 / 2).await;
}

#[test(long, multi_thread)]
async fn a_renewal_does_not_wait_for_an_attempt_from_an_outage() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    // The fault stays when its rule is dropped.
    let outage = || drop(redis.proxy().on(Matcher::any()).black_hole());
    assert_next_hold_survives(&redis, outage, ms(3_000), ms(1_500)).await;
}

#[test(timed, multi_thread)]
async fn a_renewal_does_not_wait_for_the_backoff_from_an_outage() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let outage = || {
        redis.proxy().set_upstream(free_address());
        redis.proxy().reset_all();
    };
    assert_next_hold_survives(&redis, outage, ms(2_000), ms(500)).await;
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

/// Very short waits end before they can detect a dead connection. The keeper must replace it anyway, but must keep one
/// that is only slow.
#[test(timed, multi_thread)]
async fn a_silent_connection_is_replaced_though_nobody_waits_long() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let brief = redis.mutex(&keeper, "brief").max_wait(ms(5));
    let dropped = redis.mutex(&keeper, "dropped");

    // Calls that end by their own wait timeout.
    silence(&redis);
    wait_until("an answer on a new connection", SOON, async || {
        brief.lock().await.map(drop)
    })
    .await;

    // Calls that their caller drops.
    silence(&redis);
    wait_until("an answer on a new connection", SOON, async || {
        tokio::time::timeout(ms(5), dropped.lock()).await.map(drop)
    })
    .await;

    // Replies now take longer than these calls wait, but they do arrive. The 120 calls may open only a few connections.
    let slow = redis.proxy().on(Matcher::any()).delay_replies(ms(15));
    let connections = redis.proxy().connections();
    for _ in 0..60 {
        drop(brief.lock().await);
        drop(tokio::time::timeout(ms(5), dropped.lock()).await);
    }
    assert!(slow.times_fired() > 0);
    let made = redis.proxy().connections() - connections;
    assert!(made < 5, "{made} new connections replaced one that was only slow");
}

/// Each reply takes longer than the 250 ms after which a request is hedged, but comes before a new connection is open.
#[test(timed, multi_thread)]
async fn a_slow_server_keeps_its_connection() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let latch = redis.behind_proxy().await.latch("slow");
    latch.count().await.unwrap();

    let _slow = redis.proxy().on(Matcher::any()).delay_replies(ms(400));
    redis.proxy().clear_log();
    for _ in 0..5 {
        latch.count().await.unwrap();
    }

    let log = redis.proxy().log();
    let scripts = log.iter().filter(|request| request.command == "EVALSHA");
    let connections: Vec<_> = scripts.map(|request| request.connection).collect();
    assert_eq!(connections, [connections[0]; 5]);
}

/// A broken connection makes all holds due, so they are renewed in one batch, which begins with the long lease.
#[test(timed, multi_thread)]
async fn a_batch_of_renewals_connects_at_the_pace_of_its_shortest_lease() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let url = format!("{}?connect-timeout=30s", redis.proxy().url());
    let keeper = Keeper::connect(&url).await.unwrap();
    let long = keeper.mutex("long").lock().await.unwrap();
    let short = keeper
        .mutex("short")
        .lease(Lease::renewed(ms(2_000)))
        .lock()
        .await
        .unwrap();

    let silent = silence_until(&redis, redis.proxy().connections() + 1);
    redis.proxy().reset_all();

    assert_kept(&[long, short], ms(2_500)).await;
    silent.fired().await;
}
