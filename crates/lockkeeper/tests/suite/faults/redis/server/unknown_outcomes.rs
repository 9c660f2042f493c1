//! Requests with an unknown outcome: lost, slow, late and repeated ones.

use std::time::Duration;

use lockkeeper::{Keeper, Layout, Lease, Unlocked};
use lockkeeper_testkit::{Matcher, Proxy, wait_until};

use crate::fixture::bed::{CLOCK_KEY, Traffic, traffic};
use crate::fixture::scripts::{acquires, releases};
use crate::fixture::{Bed, HOUR, LAYOUTS, SOON, assert_unreachable, soon};

/// The client is dead and no clean-up runs, so the script itself must reject the stale request.
#[test(multi_thread, timed = LAYOUTS)]
async fn a_frozen_server_grants_nothing_to_the_dead(layout: Layout) {
    let bed = Bed::recorded(layout);
    let timeout = Duration::from_millis(200);
    let keeper = bed.behind_proxy_within(timeout).await;
    let ran = bed.server().calls("evalsha").await;
    // Discard the clean-up requests.
    let buried = bed.proxy().on(releases("dead")).black_hole();
    bed.server().freeze();
    let error = bed.mutex(&keeper, "dead").try_lock().await.unwrap_err();
    assert_unreachable(&error);
    buried.fired().await;
    // Wait well past the use-by time, since the estimate of the server's clock is rough on a busy machine.
    tokio::time::sleep(timeout).await;
    bed.server().thaw();
    wait_until("the late run", SOON, async || bed.server().calls("evalsha").await > ran).await;
    assert_eq!(bed.grants("dead"), 0);
    assert!(!bed.is_locked("dead").await);
}

/// The reply is lost with its connection. The retry uses the same owner id and gets the same grant.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_lost_reply_costs_no_token(layout: Layout) {
    let bed = Bed::recorded(layout);
    let keeper = bed.behind_proxy().await;
    let tokens = bed.writes(CLOCK_KEY, "ZADD");
    let lost = bed.proxy().on(acquires("lost")).swallow_reply_then_reset();
    let mutex = bed.mutex(&keeper, "lost").lease(Lease::fixed(HOUR));
    let guard = soon("the lock", mutex.lock()).await.unwrap();
    lost.fired().await;
    assert_eq!(bed.grants("lost"), 1);
    assert_eq!(bed.writes(CLOCK_KEY, "ZADD"), tokens + 1, "one token");
    let seen = keeper.inspect("lost").await.unwrap();
    assert_eq!((seen.token, seen.holders[0].holds), (Some(guard.token()), 1));
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    bed.nothing_is_left_of("lost").await;
}

/// The first request arrives before its use-by time, but after its retry was granted and released. The revocation
/// of the owner id must still be running then.
#[test(timed, multi_thread)]
async fn an_acquire_that_arrives_after_its_own_release_is_undone() {
    let bed = Bed::recorded(Layout::Redisson);
    // Chain two proxies: the near one resets the connection, the far one delays the request.
    let near = Proxy::start(bed.proxy().address());
    let keeper = Keeper::connect(&near.url()).await.unwrap();
    drop(bed.mutex(&keeper, "warm-up").lock().await.unwrap());
    let slow = bed.proxy().on(acquires("fresh")).nth(1).hold_requests();
    let cut = near.on(acquires("fresh")).cut_after_request();
    let lease = Lease::fixed(Duration::from_secs(60));
    let guard = soon("the lock", bed.mutex(&keeper, "fresh").lease(lease).lock())
        .await
        .unwrap();
    cut.fired().await;
    slow.fired().await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    slow.release();
    wait_until("the late request", SOON, async || bed.grants("fresh") == 2).await;
    // The lock is freed by the request's use-by time at the latest, two seconds after it was sent.
    wait_until("the orphan given back", Duration::from_secs(4), async || {
        !bed.is_locked("fresh").await
    })
    .await;
    soon("all clean-up", keeper.close()).await;
}

/// The first release freed the lock, so the retry finds nothing. The result is that the hold ended, not that it
/// was lost.
#[test(wire, multi_thread)]
async fn a_lost_reply_of_a_release_is_no_theft() {
    let bed = Bed::new(Layout::Redisson);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let guard = bed.mutex(&keeper, "theft").lock().await.unwrap();
    let lost = bed.proxy().on(releases("theft")).swallow_reply_then_reset();
    assert_eq!(soon("the release", guard.unlock()).await.unwrap(), Unlocked::Ended);
    lost.fired().await;
    // The same without a reset, where the retry is sent on another connection.
    let guard = bed.mutex(&keeper, "theft").lock().await.unwrap();
    let connections = bed.proxy().connections();
    let old = releases("theft").when(move |request| request.connection <= connections);
    let silent = bed.proxy().on(old).hold_replies();
    assert_eq!(soon("the release", guard.unlock()).await.unwrap(), Unlocked::Ended);
    silent.fired().await;
    let guard = soon("the freed lock", bed.mutex(&other, "theft").try_lock())
        .await
        .unwrap();
    soon("all clean-up", keeper.close()).await;
    assert_eq!(
        guard.unlock().await.unwrap(),
        Unlocked::Freed,
        "no late request freed it"
    );
    bed.nothing_is_left_of("theft").await;
}

/// The network duplicates requests.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_repeated_request_has_one_effect(layout: Layout) {
    let bed = Bed::recorded(layout);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let steps = async || bed.server().calls("evalsha").await + bed.server().calls("hdel").await;
    let ran = steps().await;
    let twice = bed
        .proxy()
        .on(Matcher::commands(["EVALSHA", "HDEL"]).containing("twice"))
        .times(1_000)
        .repeat_request();
    let (mutex, tokens) = (bed.mutex(&keeper, "twice"), bed.writes(CLOCK_KEY, "ZADD"));
    for round in 1..=5 {
        let guard = soon("the lock", mutex.lock()).await.unwrap();
        assert_eq!(bed.grants("twice"), round);
        assert_eq!(bed.writes(CLOCK_KEY, "ZADD"), tokens + round);
        assert_eq!(keeper.inspect("twice").await.unwrap().holders[0].holds, 1);
        guard.extend(Duration::from_secs(40)).await.unwrap();
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
        assert!(!bed.is_locked("twice").await);
    }
    assert!(steps().await - ran >= 40 && twice.times_fired() >= 20);
    drop(soon("the lock", bed.mutex(&other, "twice").try_lock()).await.unwrap());
}

/// The connection breaks right after each request, but the server still receives it.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_cut_request_has_one_effect(layout: Layout) {
    let bed = Bed::recorded(layout);
    let keeper = bed.behind_proxy().await;
    let mut token = None;
    for round in 1..=5 {
        let cut = bed.proxy().on(acquires("cut")).cut_after_request();
        let guard = soon("the lock", bed.mutex(&keeper, "cut").lock()).await.unwrap();
        cut.fired().await;
        assert_eq!(bed.grants("cut"), round);
        assert!(token < Some(guard.token()));
        token = Some(guard.token());
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
        soon("all that is left of it", async {
            bed.nothing_is_left_of("cut").await;
        })
        .await;
    }
}

/// The driver's default timeout of 500 ms does not apply. A uniformly slow connection is not replaced.
#[test(timed, multi_thread)]
async fn a_reply_slower_than_the_drivers_default_is_awaited() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.behind_proxy().await;
    let slow = bed.proxy().on(Matcher::any()).delay_replies(Duration::from_millis(700));
    let guard = bed.mutex(&keeper, "patient").try_lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert!(slow.times_fired() >= 2);
    let Traffic { acquires, releases, .. } = traffic(bed.proxy(), "patient");
    assert_eq!((acquires, releases), (1, 1), "neither was sent again");
}
