//! Latch messages that are late, lost or sent by Redisson.

use std::assert_matches;

use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{CountDownLatch, Error, LatchEnd, Refusal};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::{new_redis, operations};
use crate::fixture::{ROUND_TRIP, SimulatedRedis, ms, secs, soon, spawn, timed};

/// The channel of the latch "java".
const CHANNEL: &str = "redisson_countdownlatch__channel__{java}";

/// Redisson's message that the latch has opened.
const OPENED: &str = "0";

/// Redisson's message that the latch was set or removed.
const SET_OR_REMOVED: &str = "1";

fn waiting(latch: CountDownLatch) -> JoinHandle<Result<LatchEnd, Error>> {
    spawn(async move { latch.wait().await })
}

/// Sets the latch as Redisson does, and starts a waiter that has checked it after subscribing.
async fn waiting_for_a_peer(redis: &SimulatedRedis, latch: CountDownLatch) -> JoinHandle<Result<LatchEnd, Error>> {
    redis.server().set_text("java", "1", None);
    let waiting = waiting(latch);
    redis.wait_for_subscriber(CHANNEL).await;
    assert_eq!(redis.network.count(&operations("java")), 2);
    waiting
}

/// A waiter that may not subscribe learns the latch's result at its next re-check.
#[test(paused, model = [LatchEnd::Open, LatchEnd::Removed, LatchEnd::Vanished])]
async fn a_lost_message_only_delays_the_result(ended: LatchEnd) {
    let redis = new_redis();
    let subscriptions = Matcher::kind(CallKind::Subscribe);
    redis.network.on(subscriptions).refuse(Refusal::Permission);
    let there = redis.client().latch("a");
    there.try_set_count(1).await.unwrap();
    let waiting = waiting(redis.client().latch("a"));
    sleep(secs(5)).await;

    match ended {
        LatchEnd::Open => drop(there.count_down().await.unwrap()),
        LatchEnd::Removed => drop(there.remove().await.unwrap()),
        _ => redis.server().remove("a"),
    }

    let (reported, took) = timed(waiting).await;
    assert_eq!(reported.unwrap().unwrap(), ended);
    // A re-check comes after a second and its jitter. Without a stored result, a last message gets another second.
    let most = ms(if ended == LatchEnd::Vanished { 2_100 } else { 1_100 });
    assert!(took <= most + ROUND_TRIP, "{took:?}");
}

/// A waiter sets its timer by the latch's TTL, as it does for a lock.
#[test(paused)]
async fn a_latch_that_expires_is_noticed_at_once() {
    let redis = new_redis();
    redis.server().set_text("java", "1", Some(secs(2)));

    let (ended, took) = timed(redis.client().latch("java").wait()).await;
    // The latch expires after two seconds, and the waiter allows one more for a last message.
    assert_eq!(ended.unwrap(), LatchEnd::Vanished);
    assert_eq!(took, secs(3) + ROUND_TRIP * 2);
}

/// The message for a newly set count is not mistaken for a removal. That holds even if a check finds the latch gone
/// before the opening message arrives.
#[test(paused)]
async fn a_count_that_was_set_is_taken_for_no_removal() {
    let redis = new_redis();
    let waiting = waiting_for_a_peer(&redis, redis.client().latch("java")).await;

    // Deliver the "count set" message, so that the next check overtakes the opening message.
    redis.server().remove("java");
    redis.server().publish(CHANNEL, SET_OR_REMOVED);
    sleep(ms(900)).await;
    assert_eq!(redis.network.count(&operations("java")), 3);

    redis.server().publish(CHANNEL, OPENED);
    let (ended, took) = timed(waiting).await;
    assert_eq!(ended.unwrap().unwrap(), LatchEnd::Open);
    assert_eq!(took, ROUND_TRIP / 2);
}

/// An opened latch is reported as open, even if it is set again before the waiter returns.
#[test(paused)]
async fn an_opening_is_not_covered_by_the_next_message() {
    let redis = new_redis();
    let waiting = waiting_for_a_peer(&redis, redis.client().latch("java")).await;

    // Both messages arrive before the reply that the latch is gone.
    redis.server().remove("java");
    redis.server().publish(CHANNEL, OPENED);
    redis.server().publish(CHANNEL, SET_OR_REMOVED);

    let (ended, took) = timed(waiting).await;
    assert_eq!(ended.unwrap().unwrap(), LatchEnd::Open);
    assert_eq!(took, ROUND_TRIP * 3 / 2);
}

/// A wait that expires during its last check reports a timeout, because the server was reachable.
#[test(paused)]
async fn a_last_check_without_time_left_is_no_outage() {
    let redis = new_redis();
    let timeout = secs(2);
    let began = Instant::now();
    let latch = redis.client().latch("java");
    let waiting = waiting_for_a_peer(&redis, latch.clone().max_wait(timeout)).await;

    let held = redis.network.on(operations("java")).hold_replies();
    // Wake the waiter in time to send a check, but too late for the reply.
    sleep_until(began + timeout - ms(100)).await;
    redis.server().publish(CHANNEL, SET_OR_REMOVED);

    let ended = soon("the end", waiting).await.unwrap();
    assert_matches!(ended, Err(Error::TimedOut { .. }));
    assert_eq!(held.times_fired(), 1);
    assert_eq!(began.elapsed(), timeout);

    // A longer silence is reported as unreachable.
    let (ended, took) = timed(latch.max_wait(ms(600)).wait()).await;
    assert_matches!(ended, Err(Error::Unreachable { .. }));
    assert_eq!(took, ms(600));
}
