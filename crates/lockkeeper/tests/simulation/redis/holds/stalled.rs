//! Callers that stall or give up, and a server that stalls, do not block other callers.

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

    let slow = client.link.on(releases("seat")).times(1).hold_requests();
    let mut unlocking = Box::pin(guard.unlock());
    assert!(poll!(&mut unlocking).is_pending());

    let (tried, took) = timed(mutex.try_lock()).await;
    assert!(tried.is_err(), "{tried:?}");
    assert_eq!(took, RESPONSE_TIMEOUT);

    slow.release();
    assert_eq!(unlocking.await.unwrap(), Unlocked::Ended);
    drop(mutex.try_lock().await.unwrap());
}

/// A *direct* attempt is the first request of a caller that has nobody before it in its process. The polling pause of
/// that caller must not delay those that have queued behind it.
#[test(paused)]
async fn an_exhausted_direct_attempt_wakes_the_queue() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let held = redis.client().mutex("seat").lock().await.unwrap();

    let slow = client.link.on(acquires("seat")).times(1).hold_requests();
    let polling = locking(&client.mutex("seat").polling(Polling::every(secs(3600)).attempts(1)));
    slow.fired().await;
    let behind = locking(&client.mutex("seat"));
    sleep(ms(50)).await;

    slow.release();
    let used_up = polling.await.unwrap();
    assert!(matches!(used_up, Err(Error::AttemptsExhausted { .. })), "{used_up:?}");

    let freed = Instant::now();
    held.unlock().await.unwrap();
    let (_guard, got) = within_an_hour(behind).await.unwrap().unwrap();
    assert_eq!(
        got - freed,
        ROUND_TRIP * 3,
        "a busy reply, a subscription and an acquire"
    );
}

#[test(paused)]
async fn a_frozen_server_does_not_withhold_the_result() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let mutex = redis.client().mutex("a");

    let carried = mutex.carry(|_| {
        redis.network.freeze(0);
        async { Ok::<_, Error>(7) }
    });

    // The release gets one response timeout.
    let (result, took) = timed(carried).await;
    assert_eq!(result.unwrap(), 7);
    assert_eq!(took, ROUND_TRIP + RESPONSE_TIMEOUT);

    redis.network.thaw(0);
    redis.assert_nothing_left().await;
}
