//! Callers that stall or give up, and a server that stalls, do not block other callers.

use std::assert_matches;

use futures_util::poll;
use lockkeeper::{Error, Layout, Polling, Unlocked};
use tokio::time::{Instant, sleep};

use crate::fixture::{
    RESPONSE_TIMEOUT, ROUND_TRIP, SimulatedRedis, acquires, locking, ms, releases, secs, timed, within_an_hour,
};

/// Only the unlocking task can finish the release, so `try_lock` in that task must not wait for it forever.
#[test(paused)]
async fn a_try_ends_although_an_unlock_is_not_polled() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let mutex = client.mutex("seat");
    let guard = mutex.lock().await.unwrap();

    // The unlock sends its release, which the network holds back. Then the test stops polling the unlock.
    let slow = client.link.on(releases("seat")).times(1).hold_requests();
    let mut unlocking = Box::pin(guard.unlock());
    assert!(poll!(&mut unlocking).is_pending());

    let (tried, took) = timed(mutex.try_lock()).await;
    assert!(tried.as_ref().is_err_and(Error::is_unreachable), "{tried:?}");
    assert_eq!(took, RESPONSE_TIMEOUT);

    // The release has timed out by now, so the unlock retries it. The first request frees the lock and the retry
    // finds nothing. The unlock cannot know which of its requests, if any, has ended the hold, so it reports `Ended`.
    slow.release();
    assert_eq!(unlocking.await.unwrap(), Unlocked::Ended);
    drop(mutex.try_lock().await.unwrap());
}

/// A *direct* attempt is the first request of a caller that has nobody before it in its process. Later callers of that
/// process wait for its result.
///
/// Here the first caller has only one attempt, and gives up. The second must then start at once. If it were not woken,
/// or had to sit out the first caller's polling pause, it would miss the free lock.
#[test(paused)]
async fn an_exhausted_direct_attempt_wakes_the_queue() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let held = redis.client().mutex("seat").lock().await.unwrap();

    // The second caller arrives while the first one's request is in flight.
    let slow = client.link.on(acquires("seat")).times(1).hold_requests();
    let one_attempt = Polling::every(secs(3600)).attempts(1);
    let first = locking(&client.mutex("seat").polling(one_attempt));
    slow.fired().await;
    let second = locking(&client.mutex("seat"));
    sleep(ms(50)).await;

    slow.release();
    let used_up = first.await.unwrap();
    assert_matches!(used_up, Err(Error::AttemptsExhausted { .. }));

    // The second caller's acquire is sent in this same instant, just ahead of the release, so it is still busy.
    let freed = Instant::now();
    held.unlock().await.unwrap();
    let (_guard, got) = within_an_hour(second).await.unwrap().unwrap();
    assert_eq!(
        got - freed,
        ROUND_TRIP * 3,
        "a busy reply, a subscription and an acquire"
    );
}

/// The server freezes during the work. `carry` returns the work's result although its release gets no reply.
#[test(paused)]
async fn a_frozen_server_does_not_withhold_the_result() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let mutex = redis.client().mutex("a");

    let carried = mutex.carry(|_| {
        redis.network.freeze(0);
        async { Ok::<_, Error>(7) }
    });

    // The acquire takes a round trip, and `carry` waits one response timeout for the release.
    let (result, took) = timed(carried).await;
    assert_eq!(result.unwrap(), 7);
    assert_eq!(took, ROUND_TRIP + RESPONSE_TIMEOUT);

    redis.network.thaw(0);
    redis.assert_nothing_left().await;
}
