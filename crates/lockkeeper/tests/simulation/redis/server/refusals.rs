//! Tests error replies from the server. The client reports a lasting error at once, and retries after a transient one.

use std::assert_matches;
use std::fmt::Debug;

use lockkeeper::simulation::Matcher;
use lockkeeper::{Effect, Error, HoldState, Layout, Lease, Refusal, Unlocked};
use tokio::time::sleep;

use crate::fixture::{
    ROUND_TRIP, SimulatedRedis, Traffic, Warnings, acquires, locking, ms, releases, secs, spawn, timed,
};

const TRANSIENT: [Refusal; 4] = [
    Refusal::ReadOnly,
    Refusal::NotReady,
    Refusal::Durability,
    Refusal::TooManyClients,
];

#[track_caller]
fn assert_refused<T: Debug>(outcome: Result<T, Error>, expected: Refusal) {
    let error = outcome.unwrap_err();
    assert_matches!(error, Error::Refused { refusal, effect: Effect::None, .. } if refusal == expected);
    assert!(!error.is_busy(), "{error:?}");
    assert!(!error.is_unreachable(), "{error:?}");
}

#[test(paused, model = [Refusal::OutOfMemory, Refusal::Permission, Refusal::ScriptMissing])]
async fn a_lasting_refusal_is_reported_at_once_and_never_retried(refusal: Refusal) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let held = client
        .mutex("held")
        .lease(Lease::renewed(ms(900)))
        .lock()
        .await
        .unwrap();

    let refusing = client.link.on(acquires("denied")).refuse(refusal);
    let mutex = client.mutex("denied").max_wait(secs(5));
    for (outcome, took) in [timed(mutex.try_lock()).await, timed(mutex.lock()).await] {
        assert_refused(outcome, refusal);
        assert_eq!(took, ROUND_TRIP);
    }

    // Nothing is retried in the background, and the other hold is still renewed every 300 ms.
    sleep(ms(1_600)).await;
    assert_eq!(client.traffic("denied"), Traffic::NONE.acquires(2));
    assert_eq!(held.state(), HoldState::Held);
    assert_eq!(client.traffic("held"), Traffic::NONE.acquires(1).renewals(5));

    refusing.remove();
    drop(mutex.try_lock().await.unwrap());
}

/// Calls retry until the refusals end, and report them if they time out first.
#[test(paused, model = TRANSIENT)]
async fn a_transient_refusal_is_waited_for(refusal: Refusal) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let held = client.mutex("held").lock().await.unwrap();

    // A short wait ends with the refusal.
    let refusing = client.link.on(Matcher::requests()).refuse(refusal);
    let (outcome, took) = timed(client.mutex("short").max_wait(ms(400)).lock()).await;
    assert_refused(outcome, refusal);
    assert_eq!(took, ms(400));

    let attempts = client.traffic("short").acquires;
    // Missing replicas end an attempt at once. Other refusals are also retried within it.
    let most = if refusal == Refusal::Durability { 11 } else { 16 };
    assert!((3..=most).contains(&attempts), "no storm, but {attempts}");

    // A call without a timeout and an extension both outlast the refusals.
    let waiting = locking(&client.mutex("patient"));
    let extending = spawn(async move { held.extend(secs(40)).await.map(|()| held) });
    sleep(secs(3)).await;
    assert!(!waiting.is_finished());
    assert!(!extending.is_finished());

    refusing.remove();
    let ((extended, locked), took) = timed(async { (extending.await, waiting.await) }).await;
    assert!(took <= secs(1) + ROUND_TRIP, "the longest pause, but {took:?}");

    let held = extended.unwrap().unwrap();
    let (guard, _) = locked.unwrap().unwrap();
    assert!(held.remaining() > secs(38));
    assert_eq!(held.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    redis.assert_nothing_left().await;
}

/// A release that the server refuses has not happened. It is retried, so the lock is free long before its lease ends.
#[test(paused, model = TRANSIENT)]
async fn a_release_that_was_refused_is_retried(refusal: Refusal) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();

    let lock = async |name| {
        client.link.on(releases(name)).times(2).refuse(refusal);
        client.mutex(name).lease(Lease::fixed(secs(60))).lock().await.unwrap()
    };

    drop(lock("dropped").await);
    assert_eq!(lock("unlocked").await.unlock().await.unwrap(), Unlocked::Freed);
    sleep(ms(100)).await;

    redis.assert_nothing_left().await;
    assert_eq!(client.traffic("dropped"), Traffic::NONE.acquires(1).releases(3));
    assert_eq!(client.traffic("unlocked"), Traffic::NONE.acquires(1).releases(3));
}

#[test(paused)]
async fn the_warning_of_a_refused_release_speaks_of_a_hold_only_if_there_was_one() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let warnings = Warnings::collect();
    let counts = || (warnings.count("clean-up refused"), warnings.count("release refused"));
    let [holder, waiter] = [(); 2].map(|()| redis.client());
    let guard = holder.keeper.fair_mutex("name").lock().await.unwrap();
    redis.network.on(releases("name")).refuse(Refusal::Permission);

    let waited = waiter.keeper.fair_mutex("name").max_wait(secs(1)).lock().await;
    assert!(waited.unwrap_err().is_busy());
    sleep(secs(1)).await;
    assert_eq!(counts(), (1, 0));

    drop(guard);
    sleep(secs(1)).await;
    assert_eq!(counts(), (1, 1));
}
