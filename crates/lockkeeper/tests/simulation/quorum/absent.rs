//! Tests a quorum in which some nodes are unreachable while the majority decides. No caller waits for those nodes, and
//! any grant that they make later is revoked.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::{CallKind, Matcher, ModelOptions};
use lockkeeper::{Error, Keeper, Lease, Mutex, MutexGuard, Unlocked};
use tokio::time::sleep;

use super::{Nodes, QUORUMS, THREE, TWO_ROUNDS, assert_outage, held_on, on};
use crate::fixture::{Client, ROUND_TRIP, SimulatedRedis, Warnings, acquires, ms, releases, secs, timed};

const LONG: Lease = Lease::fixed(secs(60));

/// A keeper that tracks restarts, and so must connect to a node before it sends an acquire.
fn connecting(redis: &SimulatedRedis) -> Client {
    let options = ModelOptions {
        quarantine: Some(ms(1)),
        ..ModelOptions::default()
    };
    redis.client_with(Keeper::builder(), options)
}

#[test(paused, model = QUORUMS)]
async fn a_request_still_unsent_at_the_decision_is_never_sent(nodes: Nodes) {
    let redis = nodes.redis();
    let first = redis.client();
    let second = connecting(&redis);
    let guard = first.mutex("a").lease(LONG).lock().await.unwrap();

    // The second keeper cannot connect to node 0, so its acquire for that node is unsent when the others reply busy.
    let away = second.link.on(on(0..1, Matcher::any())).hold_requests();
    let busy = second.mutex("a").lease(LONG).try_lock().await;
    assert_matches!(busy, Err(Error::Busy { .. }));

    // The connection succeeds only when the lock is free. A late acquire would now be granted.
    guard.unlock().await.unwrap();
    away.fired().await;
    away.release();
    redis.assert_nothing_left().await;
    assert_eq!(second.link.count(&acquires("a").on_node(0)), 0);
}

/// Acquires on a bare majority that includes node 0.
///
/// Without that node, neither "freed" nor "not held" can reach a majority.
async fn bare_majority(redis: &SimulatedRedis, nodes: Nodes) -> (Mutex, MutexGuard) {
    let mutex = redis.client().mutex("a").lease(LONG);
    let others = &redis.model.servers()[nodes.majority().end..];

    for server in others {
        server.occupy("a", redis.layout, None);
    }
    let guard = mutex.lock().await.unwrap();
    for server in others {
        server.remove("a");
    }

    assert_eq!(held_on(redis, "a", guard.owner()), Vec::from_iter(nodes.majority()));
    (mutex, guard)
}

#[test(paused, model = QUORUMS)]
async fn a_release_that_depends_on_a_silent_node_holds_up_nobody(nodes: Nodes) {
    let redis = nodes.redis();
    let (mutex, guard) = bare_majority(&redis, nodes).await;

    redis.network.isolate(0);
    // Only the silent node could prove that the lock was held until the release. It gets a quarter of a second.
    let (result, took) = timed(guard.unlock()).await;
    assert_eq!(result.unwrap(), Unlocked::Ended);
    assert_eq!(took, ROUND_TRIP + ms(250));

    let (again, took) = timed(mutex.lock()).await;
    assert_eq!(took, TWO_ROUNDS);
    assert_eq!(again.unwrap().unlock().await.unwrap(), Unlocked::Freed);
}

#[test(paused, model = QUORUMS)]
async fn a_release_that_depends_on_a_dead_node_holds_up_nobody(nodes: Nodes) {
    let redis = nodes.redis();
    let (mutex, guard) = bare_majority(&redis, nodes).await;

    redis.network.stop(0);
    drop(guard);

    let (again, took) = timed(mutex.lock()).await;

    // One round for the release of the dropped guard, and two for the acquire.
    assert_eq!(took, ROUND_TRIP + TWO_ROUNDS);
    assert_eq!(again.unwrap().unlock().await.unwrap(), Unlocked::Freed);
}

/// A wait too short for any reply times out. After a longer silence, even short waits report the outage.
/// From leandromoreira/redlock-rb#108.
#[test(paused, model = QUORUMS)]
async fn a_short_wait_on_slow_nodes_is_no_outage(nodes: Nodes) {
    const WAIT: Duration = ms(10);
    const SILENCE_OF_AN_OUTAGE: Duration = ms(250);

    let redis = nodes.redis();
    let mutex = redis.client().mutex("a").max_wait(WAIT);
    redis.network.on(Matcher::any()).delay_replies(ms(100));

    let (ended, took) = timed(mutex.lock()).await;
    assert_matches!(ended, Err(Error::TimedOut { .. }));
    assert_eq!(took, WAIT);

    // All nodes fall silent. The caller repeats its short wait until the error is no longer a timeout.
    for node in nodes.all() {
        redis.network.freeze(node);
    }
    let mut timeouts = 0;
    let outage = loop {
        match mutex.lock().await.unwrap_err() {
            Error::TimedOut { .. } if timeouts < 1_000 => timeouts += 1,
            error => break error,
        }
    };

    assert_outage(&outage);

    // No reply has arrived during the first wait, the waits that timed out in the loop, and the one that failed.
    let waits = 1 + timeouts + 1;
    assert_eq!(WAIT * waits, SILENCE_OF_AN_OUTAGE);
}

/// A node that never received a request needs no clean-up, so `close` does not wait for it.
#[test(paused)]
async fn closing_does_not_wait_for_a_node_that_was_never_reached() {
    let redis = THREE.redis();
    redis.network.freeze(2);
    let client = connecting(&redis);
    client.mutex("a").lock().await.unwrap().unlock().await.unwrap();

    let (report, took) = timed(client.close()).await;
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert!(!report.timed_out, "{report:?}");
    assert_eq!(took, Duration::ZERO);

    redis.network.thaw(2);
    redis.assert_nothing_left().await;
    assert_eq!(client.link.count(&Matcher::kind(CallKind::Acquire).on_node(2)), 0);
}

/// The majority replies busy, and the node that granted is unreachable for the release.
#[test(paused, model = QUORUMS)]
async fn a_failed_attempt_is_undone_on_a_node_that_was_away(nodes: Nodes) {
    let redis = nodes.redis();
    let client = redis.client();

    // Another owner holds a majority that begins at node 1, so node 0 is free.
    for node in nodes.majority() {
        redis.node(node + 1).occupy("a", redis.layout, None);
    }

    let away = client.link.on(releases("a").on_node(0)).black_hole();
    assert!(client.mutex("a").try_lock().await.unwrap_err().is_busy());
    sleep(secs(5)).await;
    assert_eq!(redis.nodes_with("a"), nodes.majority().len() + 1);
    assert!(redis.node(0).exists("a"));

    away.remove();
    // The pause between two releases is at most a second.
    sleep(secs(1) + ROUND_TRIP).await;
    assert!(!redis.node(0).exists("a"));
    assert_eq!(redis.nodes_with("a"), nodes.majority().len());
}

#[test(paused)]
async fn the_warning_for_an_unreachable_node_is_plain_text() {
    let warnings = Warnings::collect();
    let redis = THREE.redis();
    let link = redis.network.link();
    link.partition_from(0);
    let keeper = redis.model.connect(&link, Keeper::builder(), ModelOptions::default());
    let _keeper = keeper.await.unwrap();
    sleep(secs(10)).await;
    assert_eq!(warnings.count("a quorum node is unreachable"), 1);
    assert_eq!(
        warnings.count("error=the server could not be reached while connecting"),
        1
    );
}
