//! After a failover, a hold is doubtful until the new server confirms it.

use std::assert_matches;

use lockkeeper::simulation::ModelOptions;
use lockkeeper::{HoldState, Keeper, Layout, Lease, LossReason};
use tokio::time::{Instant, sleep};

use crate::fixture::{
    Client, ROUND_TRIP, SimulatedRedis, acquires, assert_lost_after, duration_of, locking, ms, renewals, secs, timed,
};

/// No renewal is due during a test.
const LEASES: [Lease; 2] = [Lease::renewed(secs(600)), Lease::fixed(secs(600))];

fn behind_sentinels() -> (SimulatedRedis, Client) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let options = ModelOptions {
        has_sentinels: true,
        ..ModelOptions::default()
    };
    let client = redis.client_with(Keeper::builder(), options);
    (redis, client)
}

#[test(paused)]
async fn a_failover_confirms_or_loses_each_hold_in_one_round_trip() {
    for lease in LEASES {
        let (redis, client) = behind_sentinels();
        let kept = client.mutex("kept").lease(lease).lock().await.unwrap();
        let gone = client.mutex("gone").lease(lease).lock().await.unwrap();
        sleep(secs(5)).await;
        let before = kept.remaining();

        redis.server().remove("gone");
        redis.server().announce_failover();
        sleep(ms(1)).await;

        assert_eq!(kept.state(), HoldState::Doubtful);
        assert_eq!(gone.state(), HoldState::Doubtful);

        assert_lost_after(gone.lost(), ms(1), LossReason::GoneOnServer).await;
        assert_eq!(kept.state(), HoldState::Held);
        // Only the confirmation of a renewed lease moves the deadline.
        assert_eq!(kept.remaining() == before - ROUND_TRIP, !lease.is_renewed());
    }
}

#[test(paused)]
async fn a_grant_from_the_replaced_server_is_not_believed() {
    for lease in LEASES {
        let (redis, client) = behind_sentinels();
        client.link.on(acquires("a")).delay_replies(ms(100));
        let locking = locking(&client.mutex("a").lease(lease));
        sleep(ms(50)).await;

        redis.server().remove("a");
        redis.server().announce_failover();

        let (guard, _) = locking.await.unwrap().unwrap();
        assert_eq!(guard.state(), HoldState::Doubtful);
        assert_lost_after(guard.lost(), ROUND_TRIP, LossReason::GoneOnServer).await;
    }
}

#[test(paused)]
async fn a_renewal_by_the_replaced_server_confirms_nothing() {
    let (redis, client) = behind_sentinels();
    let guard = client.mutex("a").lock().await.unwrap();
    let late = client.link.on(renewals("a")).nth(1).hold_replies();
    late.fired().await;
    sleep(ms(50)).await;

    redis.server().remove("a");
    redis.server().announce_failover();
    sleep(ms(50)).await;
    late.release();

    let (reason, took) = timed(guard.lost()).await;
    assert_eq!(reason, LossReason::GoneOnServer);
    assert!(took <= ms(1) + ROUND_TRIP, "{took:?}");
}

#[test(paused)]
async fn a_holder_finds_out_at_once_that_a_restart_has_lost_its_lock() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let guard = redis.client().mutex("a").lock().await.unwrap();
    redis.server().restart();
    assert_lost_after(guard.lost(), ROUND_TRIP, LossReason::GoneOnServer).await;
}

#[test(paused)]
async fn connections_that_keep_closing_cost_one_renewal_a_second() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let guard = client.mutex("a").lock().await.unwrap();

    // Each restart closes the connection, which triggers a renewal. This goes on for four and a half seconds.
    for _ in 0..150 {
        redis.server().restart_with_data();
        sleep(ms(30)).await;
        assert_eq!(guard.state(), HoldState::Held);
    }
    assert_eq!(client.link.count(&renewals("a")), 5);

    // The next of these renewals still finds a loss.
    redis.server().restart();
    assert!(duration_of(guard.lost()).await < secs(1));
}

#[test(paused)]
async fn a_holder_finds_out_as_soon_as_a_restarted_server_answers_again() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let guard = redis.client().mutex("a").lease(LEASES[0]).lock().await.unwrap();

    redis.network.stop(0);
    redis.server().restart();
    sleep(secs(5)).await;
    redis.network.start(0);

    let (reason, took) = timed(guard.lost()).await;
    assert_eq!(reason, LossReason::GoneOnServer);
    assert!(took <= ms(500) + ROUND_TRIP, "{took:?}");
}

/// A retry extends the lease on the server, but a replica may be promoted that has only the first request. The
/// confirmation of a fixed lease then shows that the key exists, and not how long it lasts.
#[test(paused)]
async fn a_lease_counts_from_the_first_request_because_a_failover_may_lose_the_retry() {
    let (redis, client) = behind_sentinels();
    let lease = secs(10);
    let first_expiry = Instant::now() + lease;
    client.link.on(acquires("a")).times(1).lose_replies();
    let guard = client.mutex("a").lease(Lease::fixed(lease)).lock().await.unwrap();
    assert_eq!(client.link.count(&acquires("a")), 2);

    // The promoted replica has the key with the expiry of the first request.
    redis.server().expire("a", Some(first_expiry - Instant::now()));
    redis.server().announce_failover();
    sleep(ROUND_TRIP * 2).await;
    assert_eq!(guard.state(), HoldState::Held);

    let _next = redis.client().mutex("a").lock().await.unwrap();
    assert_matches!(guard.state(), HoldState::Lost(_), "two holders");
}
