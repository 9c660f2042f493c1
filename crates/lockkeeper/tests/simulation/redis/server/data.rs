//! Keys that change behind the holder's back: flushed, expired, or moved in time with the server's clock.

use std::time::Duration;

use lockkeeper::{HoldState, Layout, Lease, LossReason, Unlocked};
use tokio::time::{Instant, sleep};

use crate::fixture::{LAYOUTS, ROUND_TRIP, SimulatedRedis, Traffic, locking, ms, secs, soon, timed};

#[test(paused, model = LAYOUTS)]
async fn a_flush_while_held_is_reported_and_tokens_rise(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let other = redis.client();
    let asked = Instant::now();
    let lease = Lease::renewed(ms(1500));
    let guard = client.mutex("flushed").lease(lease).lock().await.unwrap();
    let waiting = locking(&other.mutex("flushed").lease(lease));
    redis.wait_for_subscriber("flushed").await;

    redis.server().flush();
    assert_eq!(guard.lost().await, LossReason::GoneOnServer);
    assert_eq!(asked.elapsed(), ms(500) + ROUND_TRIP, "at the first renewal");

    let (next, _) = soon("the lock, without a signal", waiting).await.unwrap().unwrap();
    assert!(next.token() > guard.token(), "although the record of it was flushed");

    assert_lost!(guard.unlock().await, LossReason::GoneOnServer);
    client.close().await;
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
    redis.assert_nothing_left().await;
}

/// A release with a definite reply is not retried, and the new holder keeps the lock.
/// From mike-marcacci/node-redlock#313.
#[test(paused, model = LAYOUTS)]
async fn releasing_an_expired_lock_returns_at_once(layout: Layout) {
    for is_taken in [false, true] {
        let redis = SimulatedRedis::new(layout);
        let client = redis.client();
        let other = redis.client();
        let mutex = client.mutex("expired").lease(Lease::fixed(ms(200)));
        let guard = mutex.lock().await.unwrap();
        sleep(ms(200)).await;
        assert!(!redis.server().exists("expired"));

        let next = if is_taken {
            Some(other.mutex("expired").try_lock().await.unwrap())
        } else {
            None
        };

        let (unlocked, took) = timed(guard.unlock()).await;
        assert_lost!(unlocked, LossReason::DeadlinePassed);
        assert_eq!(took, Duration::ZERO);

        sleep(secs(60)).await;
        assert_eq!(client.traffic("expired"), Traffic::NONE.acquires(1).releases(1));
        if let Some(next) = next {
            assert_eq!(next.state(), HoldState::Held);
            assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
        }
    }
}

/// All leases expire at once and another client gets the lock. The holder notices at its next renewal.
#[test(paused, model = LAYOUTS)]
async fn a_clock_that_is_put_forward_costs_the_hold_and_reports_it(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let other = redis.client();
    let asked = Instant::now();
    let guard = client.mutex("a").lease(Lease::renewed(secs(6))).lock().await.unwrap();

    redis.server().step_clock_forward(secs(60));
    let next = other.mutex("a").try_lock().await.unwrap();
    assert!(next.token() > guard.token());

    assert_eq!(guard.lost().await, LossReason::GoneOnServer);
    assert_eq!(asked.elapsed(), secs(2) + ROUND_TRIP, "at the first renewal");
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
}
