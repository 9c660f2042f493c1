//! Slow or dead nodes and late or lost replies have no effect while they are a minority.

use lockkeeper::simulation::Matcher;
use lockkeeper::{HoldState, Lease, Unlocked};
use tokio::time::sleep;

use super::{Nodes, QUORUMS, TWO_ROUNDS, assert_late_grant_is_revoked, held_on, on, write_backs};
use crate::fixture::{Client, ROUND_TRIP, acquires, locking, ms, renewals, secs, timed};

async fn assert_turns_take_no_longer(client: &Client) {
    for _ in 0..20 {
        let (guard, took) = timed(client.mutex("a").lock()).await;
        let guard = guard.unwrap();
        assert_eq!(took, TWO_ROUNDS);

        let (result, took) = timed(guard.extend(secs(40))).await;
        result.unwrap();
        assert_eq!(took, ROUND_TRIP);

        let (result, took) = timed(guard.unlock()).await;
        assert_eq!(result.unwrap(), Unlocked::Freed);
        assert_eq!(took, ROUND_TRIP);
    }
}

/// From leandromoreira/redlock-rb#134.
#[test(paused, model = QUORUMS)]
async fn a_silent_minority_costs_nothing(nodes: Nodes) {
    let redis = nodes.redis();
    let held = redis
        .network
        .on(on(nodes.minority(), Matcher::requests()))
        .hold_replies();

    assert_turns_take_no_longer(&redis.client()).await;
    assert_ne!(held.times_fired(), 0);

    held.release();
    redis.assert_nothing_left().await;
}

/// From leandromoreira/redlock-rb#134.
#[test(paused, model = QUORUMS)]
async fn a_dead_minority_costs_nothing(nodes: Nodes) {
    let redis = nodes.redis();
    for node in nodes.minority() {
        redis.network.stop(node);
    }
    assert_turns_take_no_longer(&redis.client()).await;
    redis.assert_nothing_left().await;
}

#[test(paused, model = QUORUMS)]
async fn a_late_grant_belongs_to_the_hold(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();
    let late = client.link.on(acquires("a").on_node(0)).hold_requests();
    let guard = client.mutex("a").lease(Lease::renewed(ms(900))).lock().await.unwrap();
    assert_eq!(held_on(&redis, "a", guard.owner()), Vec::from_iter(1..nodes.count()));

    late.release();
    sleep(ROUND_TRIP).await;
    assert_eq!(held_on(&redis, "a", guard.owner()), Vec::from_iter(nodes.all()));

    // The late record is renewed with the others, every 300 ms, and freed with them.
    sleep(secs(2)).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(redis.node(0).ttl("a"), redis.node(1).ttl("a"));
    assert_eq!(client.link.count(&renewals("a").on_node(0)), 6);
    assert_eq!(client.link.count(&acquires("a")), nodes.count());

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(redis.nodes_with("a"), 0);
}

#[test(paused, model = QUORUMS)]
async fn a_grant_that_comes_after_the_release_is_revoked(nodes: Nodes) {
    let redis = nodes.redis();
    let late = redis.network.on(acquires("a").on_node(0)).hold_requests();
    let client = redis.client();
    let guard = client.mutex("a").lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_late_grant_is_revoked(&redis, late).await;
}

#[test(paused, model = QUORUMS)]
async fn a_cancelled_attempt_is_revoked_everywhere(nodes: Nodes) {
    let redis = nodes.redis();
    let mutex = redis.client().mutex("a");

    // The caller is cancelled in the round of the grants, or in the round that writes the token back.
    for round in [acquires("a"), write_backs("a")] {
        let held = redis.network.on(round).hold_replies();
        let attempt = locking(&mutex);
        held.fired().await;
        sleep(ROUND_TRIP).await;
        assert_eq!(redis.nodes_with("a"), nodes.count());

        attempt.abort();
        assert!(attempt.await.unwrap_err().is_cancelled());
        // The release does not wait for the missing replies.
        sleep(ROUND_TRIP).await;
        assert_eq!(redis.nodes_with("a"), 0);

        held.release();
        redis.assert_nothing_left().await;
    }

    assert_eq!(mutex.try_lock().await.unwrap().unlock().await.unwrap(), Unlocked::Freed);
}
