//! Tests `close` on a quorum. It gives a slow node the time for its releases, and does not wait for a failed one.
//!
//! A release is complete once a majority has replied. A record that may remain on another node is a *leftover*. The
//! keeper retries its release in the background, and `close` gives those retries only half a second.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Keeper, MutexGuard};
use tokio::time::sleep;

use super::{FIVE, Nodes, THREE};
use crate::fixture::{Client, ROUND_TRIP, SimulatedRedis, duration_of, locking, ms, releases, secs, timed};

/// Several times more holds than a keeper releases at once.
const MANY: usize = 1_000;

/// The delay with which a node answers after 250 ms.
const SLOW: Duration = ms(250).saturating_sub(ROUND_TRIP);

#[derive(Clone, Copy, Debug)]
enum Failure {
    Silent,
    Dead,
}

/// How the holds end before the keeper closes.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Unlock,
    Drop,
}

const ENDINGS: [Ending; 2] = [Ending::Unlock, Ending::Drop];

/// The quorum, how its minority fails, how the holds end, and how many holds there are.
#[derive(Clone, Copy, Debug)]
struct Outage(Nodes, Failure, Ending, usize);

const OUTAGES: [Outage; 6] = [
    Outage(THREE, Failure::Silent, Ending::Unlock, 1),
    Outage(THREE, Failure::Dead, Ending::Drop, 1),
    Outage(THREE, Failure::Silent, Ending::Drop, MANY),
    Outage(THREE, Failure::Dead, Ending::Unlock, MANY),
    Outage(FIVE, Failure::Silent, Ending::Drop, 1),
    Outage(FIVE, Failure::Dead, Ending::Unlock, 1),
];

async fn lock_many(client: &Client, count: usize) -> Vec<MutexGuard> {
    let lock = async |number| client.mutex(&format!("hold:{number}")).lock().await.unwrap();
    join_all((0..count).map(lock)).await
}

async fn end_all(guards: Vec<MutexGuard>, ending: Ending) {
    match ending {
        Ending::Unlock => {
            try_join_all(guards.into_iter().map(MutexGuard::unlock)).await.unwrap();
        }
        Ending::Drop => drop(guards),
    }
}

fn holds_on(redis: &SimulatedRedis, node: usize) -> usize {
    let keys = redis.node(node).keys();
    keys.iter().filter(|key| key.starts_with("hold:")).count()
}

fn releases_on(node: usize) -> Matcher {
    Matcher::kind(CallKind::Release).on_node(node)
}

async fn assert_closes_within_a_second(client: &Client) {
    let (report, took) = timed(client.close()).await;

    assert!(took < secs(1), "{took:?}");
    assert!(!report.timed_out);
    assert_eq!(report.unconfirmed, [""; 0]);
}

#[test(paused, model = OUTAGES)]
async fn closing_does_not_wait_for_a_failed_minority(outage: Outage) {
    let Outage(nodes, failure, ending, holds) = outage;
    let redis = nodes.redis();
    let client = redis.connect(Keeper::builder()).await;
    let guards = lock_many(&client, holds).await;

    for node in nodes.minority() {
        match failure {
            Failure::Silent => redis.network.isolate(node),
            Failure::Dead => redis.network.stop(node),
        }
    }
    end_all(guards, ending).await;

    assert_closes_within_a_second(&client).await;
    let healthy_nodes = nodes.minority().end..nodes.count();
    for node in healthy_nodes {
        assert_eq!(holds_on(&redis, node), 0, "node {node}");
    }
}

/// The silent node has 5,000 leftovers, and a closing keeper retries at most 4,096 at once.
#[test(paused, long)]
async fn closing_does_not_wait_for_the_leftovers_of_a_long_silence() {
    let redis = THREE.redis();
    let client = redis.connect(Keeper::builder()).await;

    redis.network.isolate(0);
    for _ in 0..5 {
        end_all(lock_many(&client, MANY).await, Ending::Unlock).await;
        sleep(secs(1)).await;
    }

    assert_closes_within_a_second(&client).await;
}

#[test(paused)]
async fn closing_does_not_wait_for_the_attempts_of_a_waiter_on_a_silent_node() {
    let redis = THREE.redis();
    let _guard = redis.client().mutex("a").lock().await.unwrap();
    let client = redis.connect(Keeper::builder()).await;

    redis.network.isolate(0);
    let _waiter = locking(&client.mutex("a"));
    sleep(secs(3)).await;

    assert_closes_within_a_second(&client).await;
}

/// Another owner has node 2, so the lock is held on nodes 0 and 1. The release waits briefly for the silent node 0,
/// because only its reply could show that the lock was still held.
#[test(paused)]
async fn closing_does_not_wait_for_a_silent_node_of_a_bare_majority() {
    let redis = THREE.redis();
    let client = redis.connect(Keeper::builder()).await;
    redis.node(2).occupy("a", redis.layout, None);
    let guard = client.mutex("a").lock().await.unwrap();

    redis.network.isolate(0);
    drop(guard);

    assert_closes_within_a_second(&client).await;
}

#[test(paused, model = ENDINGS)]
async fn a_slow_node_gets_every_release(ending: Ending) {
    let redis = THREE.redis();
    let client = redis.client();
    let guards = lock_many(&client, MANY).await;

    redis.network.on(releases_on(0)).delay_requests(SLOW);
    end_all(guards, ending).await;

    assert_closes_within_a_second(&client).await;
    assert_eq!(holds_on(&redis, 0), 0);
}

#[test(paused)]
async fn a_slow_node_gets_every_release_beside_a_silent_one() {
    let redis = FIVE.redis();
    let client = redis.client();
    let guards = lock_many(&client, MANY).await;

    redis.network.on(releases_on(0)).delay_requests(SLOW);
    redis.network.isolate(1);
    drop(guards);

    assert_closes_within_a_second(&client).await;
    assert_eq!(holds_on(&redis, 0), 0);
}

/// A keeper limits its requests in flight, so most of these retries must first wait for others to end.
#[test(paused)]
async fn a_slow_node_gets_the_retry_of_every_lost_release() {
    let redis = THREE.redis();
    let client = redis.client();
    let guards = lock_many(&client, MANY).await;

    let outage = redis.network.on(releases_on(0)).black_hole();
    drop(guards);
    sleep(secs(1)).await;
    outage.remove();
    redis.network.on(releases_on(0)).delay_requests(SLOW);

    assert_closes_within_a_second(&client).await;
    assert_eq!(holds_on(&redis, 0), 0);
}

/// The acquires reach node 0 only after their releases, so `close` must release them again.
#[test(paused, model = ENDINGS)]
async fn a_slow_grant_that_its_release_has_overtaken_is_revoked(ending: Ending) {
    let redis = THREE.redis();
    let client = redis.client();
    let slow_acquires = Matcher::kind(CallKind::Acquire).on_node(0);
    redis.network.on(slow_acquires).delay_requests(SLOW);

    end_all(lock_many(&client, MANY).await, ending).await;
    assert_closes_within_a_second(&client).await;

    // The process exits, so it cannot clean up later. Any acquire that is still on its way arrives.
    client.link.crash();
    sleep(SLOW).await;

    assert_eq!(holds_on(&redis, 0), 0);
}

/// With node 0 down, the next holder needs both other nodes. So a record that remained on node 1 would block it.
#[test(paused)]
async fn closing_waits_for_a_leftover_that_blocks_the_lock() {
    let redis = THREE.redis();
    redis.network.stop(0);
    let client = redis.client();
    let guard = client.mutex("a").lock().await.unwrap();

    // Only the sixth release reaches node 1.
    redis.network.on(releases("a").on_node(1)).times(5).black_hole();
    drop(guard);
    let took = duration_of(client.close()).await;

    // `close` has waited for longer than the second within which it returns in the other tests.
    assert!(took > secs(1), "{took:?}");
    assert_eq!(redis.nodes_with("a"), 0);
}
