//! Requests with an unknown outcome: lost, slow and late ones, cancelled callers and frozen servers.
//!
//! An acquire carries a *use-by* time, the end of its timeout, after which the server does not run it. Until then, the
//! client keeps releasing an owner id whose request is unanswered. That is the *revocation* of the id.

use std::assert_matches;

use lockkeeper::simulation::Matcher;
use lockkeeper::{Effect, Error, HoldState, Layout, Lease, LossReason, Refusal, Unlocked};
use tokio::time::{Instant, sleep, sleep_until};

use crate::fixture::{
    Client, LAYOUTS, RESPONSE_TIMEOUT, ROUND_TRIP, SimulatedRedis, Traffic, acquires, locking, ms, releases, renewals,
    secs, timed, wait_until,
};

const MINUTE: Lease = Lease::fixed(secs(60));

/// Asserts that a try fails at its response timeout of 200 ms, and admits that it may have been granted.
async fn assert_try_is_unknown(client: &Client, name: &str) {
    let (outcome, took) = timed(client.mutex(name).lease(MINUTE).try_lock()).await;
    let error = outcome.unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    assert!(!error.is_busy(), "{error:?}");
    assert_eq!(error.effect(), Effect::Possible);
    assert_eq!(took, ms(200));
}

/// The grant arrives after its caller was cancelled. From redisson/redisson#2714.
#[test(paused, model = LAYOUTS)]
async fn a_cancelled_acquire_is_released_and_not_renewed(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let other = redis.client();

    let held_back = client.link.on(acquires("cancelled")).hold_replies();
    let call = locking(&client.mutex("cancelled").lease(Lease::renewed(ms(600))));
    held_back.fired().await;
    assert!(redis.server().exists("cancelled"), "granted, and nobody knows");

    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    // The release waits neither for the reply nor for the lease.
    sleep(ROUND_TRIP).await;
    assert!(!redis.server().exists("cancelled"));

    held_back.release();
    let guard = other.mutex("cancelled").try_lock().await.unwrap();
    sleep(secs(5)).await;
    assert_eq!(client.traffic("cancelled").acquires, 1);
    assert_eq!(client.traffic("cancelled").renewals, 0);
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    redis.assert_nothing_left().await;
}

/// The retry finds the hold that the first request created. From redisson/redisson#7367.
#[test(paused, model = LAYOUTS)]
async fn a_slow_reply_leaves_one_hold(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(250));
    let other = redis.client();

    let slow = client.link.on(acquires("slow")).times(1).delay_replies(ms(500));
    let call = locking(&client.mutex("slow"));
    slow.fired().await;
    let first = redis.server().inspect("slow");

    let (guard, _) = call.await.unwrap().unwrap();
    assert_eq!(client.traffic("slow"), Traffic::NONE.acquires(2));

    let seen = redis.server().inspect("slow");
    assert_eq!(seen.holders.len(), 1);
    assert_eq!(seen.holders[0].holds, 1);
    assert_eq!(first.holders[0].owner, guard.owner());
    assert_eq!(seen.holders[0].owner, guard.owner());
    assert_eq!(first.token, Some(guard.token()), "one grant");
    assert_eq!(seen.token, Some(guard.token()), "one grant");

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    drop(other.mutex("slow").try_lock().await.unwrap());
}

/// The grant arrives after the call has already failed at its response timeout. From leandromoreira/redlock-rb#76.
#[test(paused, model = LAYOUTS)]
async fn an_acquire_answered_too_late_is_released(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(200));

    client.link.on(acquires("late")).delay_replies(ms(600));
    assert_try_is_unknown(&client, "late").await;
    assert!(redis.server().exists("late"));

    redis.assert_nothing_left().await;
    sleep(secs(60)).await;
    assert_eq!(client.traffic("late"), Traffic::NONE.acquires(1).releases(1));
}

/// A thawed server runs its backlog after the caller has given up. If no clean-up arrives, as from a dead client, the
/// use-by time alone must reject the request.
#[test(paused, model = LAYOUTS)]
async fn a_frozen_server_grants_nothing_afterwards(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(200));

    let buried = client.link.on(releases("frozen")).black_hole();
    redis.network.freeze(0);
    assert_try_is_unknown(&client, "frozen").await;
    buried.fired().await;

    sleep(ms(1)).await;
    redis.network.thaw(0);
    redis.assert_nothing_left().await;

    buried.remove();
    let guard = client.mutex("frozen").lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// The first request is stuck until after its use-by time.
#[test(paused, model = LAYOUTS)]
async fn an_acquire_that_runs_late_is_refused(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(150));

    let stuck = client.link.on(acquires("stuck")).nth(1).hold_requests();
    let guard = client.mutex("stuck").lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(client.traffic("stuck"), Traffic::NONE.acquires(2).releases(1));

    client.close().await;
    stuck.release();
    redis.network.wait_until_idle().await;
    assert_eq!(redis.leftovers(), [""; 0]);
}

/// The first request arrives before its use-by time, but after its retry was granted and released. The revocation
/// of the owner id must still be running then.
#[test(paused, model = LAYOUTS)]
async fn an_acquire_that_arrives_after_its_own_release_is_undone(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let use_by = Instant::now() + RESPONSE_TIMEOUT;

    // The network holds the first request back, and breaks its connection, so the client retries at once.
    let slow = client.link.on(acquires("fresh")).nth(1).hold_requests();
    client.link.on(acquires("fresh")).cut_after_request();
    let guard = client.mutex("fresh").lease(MINUTE).lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    sleep_until(use_by - ROUND_TRIP).await;
    slow.release();
    sleep(ROUND_TRIP).await;
    assert!(redis.server().exists("fresh"), "granted a second time");

    wait_until("the last release", || !redis.server().exists("fresh")).await;
    // The use-by of the retry is later, by a pause of up to 10 ms.
    assert!(use_by.elapsed() < ms(15), "{:?} after the use-by", use_by.elapsed());
    redis.assert_nothing_left().await;
}

/// If the first release freed the lock, the retry finds nothing. The hold has then ended, and was not lost.
#[test(paused, model = LAYOUTS)]
async fn a_release_without_a_reply_is_retried(layout: Layout) {
    for (has_arrived, expected) in [(false, Unlocked::Freed), (true, Unlocked::Ended)] {
        let redis = SimulatedRedis::new(layout);
        let client = redis.client_within(ms(200));
        let guard = client.mutex("swallowed").lock().await.unwrap();

        let first = client.link.on(releases("swallowed")).nth(1);
        if has_arrived {
            first.lose_replies();
        } else {
            first.black_hole();
        }

        assert_eq!(guard.unlock().await.unwrap(), expected);
        assert_eq!(client.traffic("swallowed"), Traffic::NONE.acquires(1).releases(2));
        redis.assert_nothing_left().await;
    }
}

/// A lost renewal is retried within the lease. It never re-acquires a lock that is gone.
#[test(paused, model = LAYOUTS)]
async fn a_renewal_without_answer_is_retried_and_never_takes_again(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(150));
    let asked = Instant::now();
    let mutex = client.mutex("renewed").lease(Lease::renewed(ms(1500)));
    let guard = mutex.lock().await.unwrap();
    let trusted = guard.remaining() + ROUND_TRIP;

    // The reply to the first renewal, at 500 ms, is lost. The deadline then counts from its retry.
    client.link.on(renewals("renewed")).swallow_reply_then_reset();
    sleep_until(asked + ms(900)).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(client.traffic("renewed"), Traffic::NONE.acquires(1).renewals(2));
    let retried = client.link.calls(&renewals("renewed"))[1].at;
    assert_eq!(guard.remaining(), retried + trusted - redis.network.now());

    redis.server().remove("renewed");
    assert_eq!(guard.lost().await, LossReason::GoneOnServer);
    sleep(secs(60)).await;
    assert_eq!(client.traffic("renewed").acquires, 1);
    assert_eq!(client.traffic("renewed").renewals, 3);
    assert!(!redis.server().exists("renewed"));
}

/// The longer outage outlasts the first attempt, so the refusal is the first failure of another one.
#[test(paused, model = [2_u64, 12])]
async fn a_refusal_after_a_lost_reply_admits_that_permits_may_be_taken(outage_seconds: u64) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let semaphore = client.counting_semaphore("a").max_wait(secs(60));
    semaphore.try_set_permits(1).await.unwrap();

    let lost = client.link.on(acquires("a")).nth(1).swallow_reply_then_reset();
    let (result, ()) = tokio::join!(semaphore.acquire(), async {
        lost.fired().await;
        let away = client.link.on(Matcher::requests()).refuse_connections();
        sleep(secs(outage_seconds)).await;
        away.remove();
        client.link.on(Matcher::requests()).refuse(Refusal::Permission);
    });

    let error = result.unwrap_err();
    assert_matches!(error, Error::Refused { .. });
    assert_eq!(redis.server().text("a").as_deref(), Some("0"), "the permit is taken");
    assert_eq!(error.effect(), Effect::Possible);
}
