//! Inspections of a lock whose state depends on nodes that do not reply.

use std::assert_matches;

use lockkeeper::simulation::Matcher;
use lockkeeper::{HoldState, Inspection, Layout, MutexGuard, ObjectKind};
use tokio::time::sleep;

use super::{FIVE, Nodes, QUORUMS, THREE, TWO_ROUNDS, forget, on};
use crate::fixture::{Client, SimulatedRedis, secs, spawn, timed, within_an_hour};

/// Acquires "a" on the smallest majority, as under contention. Then one node of that majority stops replying.
async fn hold_behind_a_silent_node(redis: &SimulatedRedis, nodes: Nodes) -> MutexGuard {
    let guard = redis.client().mutex("a").lock().await.unwrap();
    for node in nodes.majority().end..nodes.count() {
        forget(redis, node, "a");
    }

    redis.network.on(on(0..1, Matcher::requests())).black_hole();
    guard
}

/// Writes the key "a" of another client to one node. Unlike that of `occupy`, its owner id does not look like data.
fn write_key(redis: &SimulatedRedis, node: usize) {
    const OWNER: &str = "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:42";
    let node = redis.node(node);
    match redis.layout {
        Layout::Plain => node.set_text("a", OWNER, None),
        _ => node.set_field("a", OWNER, "1"),
    }
    node.expire("a", Some(secs(600)));
}

async fn scan_all(client: &Client) -> Vec<Inspection> {
    let mut scan = client.scan("*").unwrap();
    let mut all = Vec::new();
    while let Some(found) = scan.next().await.unwrap() {
        all.push(found);
    }
    all
}

#[test(paused, model = QUORUMS)]
async fn a_hold_that_a_silent_node_completes_is_not_reported_as_free(nodes: Nodes) {
    let redis = nodes.redis();
    let guard = hold_behind_a_silent_node(&redis, nodes).await;
    let client = redis.client();

    let found = client.inspect("a").await.unwrap();
    assert!(found.is_undecided(), "{found:?}");
    assert_eq!(found.kind, Some(ObjectKind::Mutex));
    assert_eq!(found.layout, Some(redis.layout));
    assert_eq!(found.holders, []);

    assert!(client.mutex("a").is_locked().await.unwrap());
    assert_eq!(guard.state(), HoldState::Held);
}

#[test(paused, model = QUORUMS)]
async fn a_scan_lists_an_undecided_lock(nodes: Nodes) {
    let redis = nodes.redis();
    let _guard = hold_behind_a_silent_node(&redis, nodes).await;

    let listed = scan_all(&redis.client()).await;

    assert_eq!(listed.len(), 1);
    assert!(listed[0].is_undecided(), "{listed:?}");
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Free,
    Undecided,
    Held,
}

/// The numbers are how many of the five nodes have the key, and how many others are down.
#[test(paused, model = [
    (0, 2, State::Free),
    (1, 1, State::Free),
    (2, 0, State::Free),
    (1, 2, State::Undecided),
    (2, 1, State::Undecided),
    (3, 2, State::Held),
])]
async fn a_lock_is_undecided_only_if_the_missing_replies_matter((keys, down, state): (usize, usize, State)) {
    let redis = FIVE.redis();
    for node in FIVE.all().take(keys) {
        write_key(&redis, node);
    }
    for node in FIVE.all().rev().take(down) {
        redis.network.stop(node);
    }
    let client = redis.client();

    let found = client.inspect("a").await.unwrap();

    assert_eq!(found.is_undecided(), state == State::Undecided);
    assert_eq!(found.is_held(), state == State::Held);
    assert_eq!(client.mutex("a").is_locked().await.unwrap(), state != State::Free);
}

#[test(paused)]
async fn the_keys_of_different_owners_do_not_add_up() {
    let redis = FIVE.redis();
    redis.node(0).set_text("a", "one-owner", Some(secs(60)));
    redis.node(1).set_text("a", "another-owner", Some(secs(60)));
    redis.network.stop(4);

    assert!(!redis.client().inspect("a").await.unwrap().is_undecided());
}

#[test(paused, model = [Layout::Redisson, Layout::Plain])]
async fn a_forced_unlock_frees_an_undecided_lock(layout: Layout) {
    let nodes = Nodes(3, layout);
    let redis = nodes.redis();
    let guard = hold_behind_a_silent_node(&redis, nodes).await;
    let client = redis.client();

    client.force_unlock("a").await.unwrap();

    assert!(!client.mutex("a").is_locked().await.unwrap());
    let next = client.mutex("a").try_lock().await.unwrap();
    assert!(next.token() > guard.token());
}

#[test(paused)]
async fn data_on_one_node_is_no_undecided_lock() {
    let redis = THREE.redis();
    redis.node(1).set_field("a", "apples", "3");
    redis.network.stop(0);
    let client = redis.client();

    assert!(!client.inspect("a").await.unwrap().is_undecided());
    assert_eq!(scan_all(&client).await, []);
}

/// Such a string may be another library's lock, or a cache entry. The CLI does not delete it without `--foreign`.
#[test(paused)]
async fn an_undecided_string_of_another_program_is_foreign() {
    let redis = THREE.redis();
    redis.node(1).set_text("a", "b5d1c9c04c0f11ef", Some(secs(60)));
    redis.network.stop(0);
    let client = redis.client();

    let found = client.inspect("a").await.unwrap();

    assert!(found.is_undecided(), "{found:?}");
    assert!(found.is_foreign(), "{found:?}");
    assert_eq!(scan_all(&client).await, []);
}

/// The key of a failed attempt goes without a signal, so only a further attempt finds the lock free.
#[test(paused)]
async fn a_waiter_for_any_of_several_locks_tries_an_undecided_one() {
    let redis = THREE.redis();
    let holder = redis.client();
    let mut guards = Vec::new();
    for name in ["b", "c", "d", "e", "f"] {
        guards.push(holder.mutex(name).lock().await.unwrap());
    }
    redis.network.stop(0);

    // A caller waits in the queue of one name, and only reads the others. Several rounds cover both cases.
    for _ in 0..10 {
        write_key(&redis, 1);
        assert!(holder.inspect("a").await.unwrap().is_undecided());

        let any = redis.client().any_mutex(["a", "b", "c", "d", "e", "f"]);
        let waiter = spawn(async move { any.lock().await.unwrap() });
        sleep(secs(1)).await;
        assert!(!waiter.is_finished());

        redis.node(1).remove("a");
        let (guard, took) = timed(waiter).await;

        assert!(took < secs(2), "{took:?}");
        guard.unwrap().unlock().await.unwrap();
        sleep(TWO_ROUNDS).await;
    }
}

#[test(paused, model = QUORUMS)]
async fn the_hold_is_lost_if_the_node_stays_silent(nodes: Nodes) {
    let redis = nodes.redis();
    let guard = hold_behind_a_silent_node(&redis, nodes).await;

    within_an_hour(guard.lost()).await;

    assert_matches!(guard.state(), HoldState::Lost(_));
}
