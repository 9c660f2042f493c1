//! Tests the clean-up of leftovers on a quorum. A release returns once a majority has replied, so the lock's record may
//! still exist on the other nodes. Such a record is a leftover.

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Lease, Unlocked};
use tokio::time::sleep;

use super::{Nodes, QUORUMS, THREE, TWO_ROUNDS, on};
use crate::fixture::{Client, ROUND_TRIP, acquires, ms, releases, secs, spawn, timed};

/// Locks and unlocks 1,200 times, several times more than a keeper cleans up at once.
async fn take_many_turns(client: &Client, lease: Lease) {
    let turns = async |name| {
        let mutex = client.mutex(&format!("busy:{name}")).lease(lease);
        for _ in 0..12 {
            assert_eq!(mutex.lock().await.unwrap().unlock().await.unwrap(), Unlocked::Freed);
        }
    };
    join_all((0..100).map(turns)).await;
}

#[test(paused, model = QUORUMS)]
async fn an_attempt_waits_for_a_leftover_that_it_cannot_outvote(nodes: Nodes) {
    let redis = nodes.redis();
    for node in nodes.minority() {
        redis.network.stop(node);
    }
    let mutex = redis.client().mutex("a");
    let guard = mutex.lock().await.unwrap();

    // The first release to the last node is lost. With the minority down, the next attempt needs that node.
    redis
        .network
        .on(releases("a").on_node(nodes.count() - 1))
        .nth(1)
        .black_hole();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Ended);
    mutex.try_lock().await.map(drop).unwrap();
}

#[test(paused)]
async fn leftovers_on_a_silent_node_do_not_delay_the_release_of_a_dropped_guard() {
    let redis = THREE.redis();
    redis.network.on(on(THREE.minority(), Matcher::requests())).black_hole();
    let client = redis.client();
    let guard = client.mutex("a").lock().await.unwrap();

    take_many_turns(&client, Lease::default()).await;
    drop(guard);
    sleep(ROUND_TRIP).await;
    assert_eq!(redis.nodes_with("a"), 0);
}

/// Otherwise the clean-up would fall ever further behind, for as long as the node is silent.
#[test(paused)]
async fn a_queued_clean_up_ends_when_its_leftover_has_expired() {
    let redis = THREE.redis();
    redis.network.on(on(THREE.minority(), Matcher::requests())).black_hole();
    let response_timeout = ms(500);
    let lease = ms(500);
    let client = redis.client_within(response_timeout);

    take_many_turns(&client, Lease::fixed(lease)).await;

    // No leftover can outlive the timeout of its acquire and its lease.
    sleep(response_timeout + lease + ms(100)).await;

    redis.network.clear_log();
    sleep(secs(1)).await;
    assert_eq!(client.link.count(&Matcher::kind(CallKind::Release)), 0);
}

/// A busy acquire leaves a *ticket*, the waiter's place in that node's queue.
#[test(paused, model = QUORUMS)]
async fn a_ticket_that_reaches_a_node_after_its_grant_delays_nobody_and_expires(nodes: Nodes) {
    let redis = nodes.redis();
    let mutex = redis.client().mutex("a");
    let guard = mutex.lock().await.unwrap();
    let client = redis.client();
    let waiter = spawn(async move { client.mutex("a").lock().await.unwrap() });
    sleep(ms(20)).await;

    // The waiter's next attempt overtakes this one on node 0.
    let late = redis.network.on(acquires("a").on_node(0)).nth(1).hold_requests();
    late.fired().await;
    sleep(ROUND_TRIP).await;
    guard.unlock().await.unwrap();
    let guard = waiter.await.unwrap();

    // The late attempt leaves a ticket for a caller that no longer waits.
    late.release();
    sleep(ROUND_TRIP).await;
    guard.unlock().await.unwrap();
    assert!(redis.node(0).exists("lockkeeper_tickets:{a}"));

    let (guard, took) = timed(mutex.lock()).await;
    assert!(took <= TWO_ROUNDS, "{took:?}");
    guard.unwrap().unlock().await.unwrap();

    // Tickets expire after two seconds without a request.
    sleep(secs(2)).await;
    assert!(!redis.node(0).exists("lockkeeper_tickets:{a}"));
}
