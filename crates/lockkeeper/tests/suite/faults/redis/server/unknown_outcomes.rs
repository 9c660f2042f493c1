//! Requests with an unknown outcome: lost, slow, late and repeated ones.

use std::time::Duration;

use lockkeeper::{Keeper, Layout, Lease, Unlocked};
use lockkeeper_testkit::{Matcher, Proxy, wait_until};

use crate::fixture::proxied_redis::{CLOCK_KEY, Traffic, traffic};
use crate::fixture::scripts::{acquires, releases};
use crate::fixture::{HOUR, LAYOUTS, ProxiedRedis, SOON, assert_unreachable, soon};

/// The client's clean-up never arrives, as if it had died. So the script itself must reject the stale acquire, which
/// carries a *use-by*: a server time after which it must not run.
#[test(multi_thread, timed = LAYOUTS)]
async fn a_frozen_server_grants_nothing_to_the_dead(layout: Layout) {
    let redis = ProxiedRedis::recorded(layout);
    let timeout = Duration::from_millis(200);
    let keeper = redis.behind_proxy_within(timeout).await;
    let ran = redis.server().calls("evalsha").await;

    // The acquire stays in the frozen server's buffer, and the try times out. Its clean-up requests are discarded.
    let clean_up = redis.proxy().on(releases("dead")).black_hole();
    redis.server().freeze();
    let error = redis.mutex(&keeper, "dead").try_lock().await.unwrap_err();
    assert_unreachable(&error);
    clean_up.fired().await;

    // The server runs the acquire only well after its use-by, which the client estimates roughly on a busy machine.
    tokio::time::sleep(timeout).await;
    redis.server().thaw();
    wait_until("the late run", SOON, async || {
        redis.server().calls("evalsha").await > ran
    })
    .await;

    assert_eq!(redis.grants("dead"), 0);
    assert!(!redis.is_locked("dead").await);
}

/// The reply is lost with its connection. The retry uses the same owner id and gets the same grant.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_lost_reply_costs_no_token(layout: Layout) {
    let redis = ProxiedRedis::recorded(layout);
    let keeper = redis.behind_proxy().await;
    let tokens = redis.writes(CLOCK_KEY, "ZADD");

    let lost = redis.proxy().on(acquires("lost")).swallow_reply_then_reset();
    let mutex = redis.mutex(&keeper, "lost").lease(Lease::fixed(HOUR));
    let guard = soon("the lock", mutex.lock()).await.unwrap();
    lost.fired().await;

    assert_eq!(redis.grants("lost"), 1);
    assert_eq!(redis.writes(CLOCK_KEY, "ZADD"), tokens + 1, "one token");
    let seen = keeper.inspect("lost").await.unwrap();
    assert_eq!(seen.token, Some(guard.token()));
    assert_eq!(seen.holders[0].holds, 1);

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    redis.wait_for_cleanup("lost").await;
}

/// A late acquire takes a lock that no caller wants. The keeper must still be revoking its owner id, and free it.
///
/// 1. The first acquire is held back in the network, and its connection breaks.
/// 2. The retry is granted, and the caller unlocks.
/// 3. The first acquire arrives before its use-by time, and is granted too.
#[test(timed, multi_thread)]
async fn an_acquire_that_arrives_after_its_own_release_is_undone() {
    let redis = ProxiedRedis::recorded(Layout::Redisson);
    // Chain two proxies: the near one resets the connection, the far one delays the request.
    let near = Proxy::start(redis.proxy().address());
    let keeper = Keeper::connect(&near.url()).await.unwrap();
    drop(redis.mutex(&keeper, "warm-up").lock().await.unwrap());

    let slow = redis.proxy().on(acquires("fresh")).nth(1).hold_requests();
    let cut = near.on(acquires("fresh")).cut_after_request();
    let lease = Lease::fixed(Duration::from_mins(1));
    let guard = soon("the lock", redis.mutex(&keeper, "fresh").lease(lease).lock())
        .await
        .unwrap();
    cut.fired().await;
    slow.fired().await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    slow.release();
    wait_until("the late request", SOON, async || redis.grants("fresh") == 2).await;
    // The lock is freed by the request's use-by time at the latest, two seconds after it was sent.
    wait_until("the orphan given back", Duration::from_secs(4), async || {
        !redis.is_locked("fresh").await
    })
    .await;

    soon("all clean-up", keeper.close()).await;
}

/// The first release freed the lock, so the retry finds nothing. The result is that the hold ended, not that it
/// was lost.
#[test(wire, multi_thread)]
async fn a_lost_reply_of_a_release_is_no_theft() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let other = redis.direct().await;
    let guard = redis.mutex(&keeper, "theft").lock().await.unwrap();

    let lost = redis.proxy().on(releases("theft")).swallow_reply_then_reset();
    assert_eq!(soon("the release", guard.unlock()).await.unwrap(), Unlocked::Ended);
    lost.fired().await;

    // The same without a reset, where the retry is sent on another connection.
    let guard = redis.mutex(&keeper, "theft").lock().await.unwrap();
    let connections = redis.proxy().connections();
    let old = releases("theft").when(move |request| request.connection <= connections);
    let silent = redis.proxy().on(old).hold_replies();
    assert_eq!(soon("the release", guard.unlock()).await.unwrap(), Unlocked::Ended);
    silent.fired().await;

    let guard = soon("the freed lock", redis.mutex(&other, "theft").try_lock())
        .await
        .unwrap();
    soon("all clean-up", keeper.close()).await;
    assert_eq!(
        guard.unlock().await.unwrap(),
        Unlocked::Freed,
        "no late request freed it"
    );
    redis.wait_for_cleanup("theft").await;
}

/// The network duplicates requests.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_repeated_request_has_one_effect(layout: Layout) {
    let redis = ProxiedRedis::recorded(layout);
    let keeper = redis.behind_proxy().await;
    let other = redis.direct().await;
    let steps = async || redis.server().calls("evalsha").await + redis.server().calls("hdel").await;
    let ran = steps().await;

    let twice = redis
        .proxy()
        .on(Matcher::commands(["EVALSHA", "HDEL"]).containing("twice"))
        .times(1_000)
        .repeat_request();
    let mutex = redis.mutex(&keeper, "twice");
    let tokens = redis.writes(CLOCK_KEY, "ZADD");

    for round in 1..=5 {
        let guard = soon("the lock", mutex.lock()).await.unwrap();
        assert_eq!(redis.grants("twice"), round);
        assert_eq!(redis.writes(CLOCK_KEY, "ZADD"), tokens + round);
        assert_eq!(keeper.inspect("twice").await.unwrap().holders[0].holds, 1);

        guard.extend(Duration::from_secs(40)).await.unwrap();
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
        assert!(!redis.is_locked("twice").await);
    }

    // Each round has sent an acquire, an inspection, an extension and a release. Each of those has run twice.
    let rounds = 5;
    let requests_per_round = 4;
    assert!(steps().await - ran >= 2 * rounds * requests_per_round);
    assert!(twice.times_fired() >= rounds * requests_per_round);
    drop(soon("the lock", redis.mutex(&other, "twice").try_lock()).await.unwrap());
}

/// The connection breaks right after each request, but the server still receives it.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_cut_request_has_one_effect(layout: Layout) {
    let redis = ProxiedRedis::recorded(layout);
    let keeper = redis.behind_proxy().await;
    let mut token = None;

    for round in 1..=5 {
        let cut = redis.proxy().on(acquires("cut")).cut_after_request();
        let guard = soon("the lock", redis.mutex(&keeper, "cut").lock()).await.unwrap();
        cut.fired().await;

        assert_eq!(redis.grants("cut"), round);
        assert!(token < Some(guard.token()));
        token = Some(guard.token());

        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
        soon("all that is left of it", redis.wait_for_cleanup("cut")).await;
    }
}

/// The driver's default timeout of 500 ms does not apply. A uniformly slow connection is not replaced.
#[test(timed, multi_thread)]
async fn a_reply_slower_than_the_drivers_default_is_awaited() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let slow = redis
        .proxy()
        .on(Matcher::any())
        .delay_replies(Duration::from_millis(700));

    let guard = redis.mutex(&keeper, "patient").try_lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    assert!(slow.times_fired() >= 2);
    let Traffic { acquires, releases, .. } = traffic(redis.proxy(), "patient");
    assert_eq!(acquires, 1, "the acquire was not sent again");
    assert_eq!(releases, 1, "the release was not sent again");
}
