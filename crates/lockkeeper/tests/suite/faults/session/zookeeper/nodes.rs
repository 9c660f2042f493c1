//! Nodes, containers and watches.

use std::assert_matches;

use lockkeeper::Error;
use lockkeeper_testkit::{Store, wait_until};
use zookeeper_client::{Acls, Client, CreateMode};

use super::{connect, eager_namespace, spawn_waiter};
use crate::fixture::{LONG_TIMEOUT, RelayedNamespace};

async fn wait_for_no_nodes(namespace: &RelayedNamespace, client: &Client) {
    let is_empty = async || client.list_children(&namespace.root).await.unwrap().is_empty();
    wait_until("the root is empty", LONG_TIMEOUT, is_empty).await;
}

/// Waits until `count` nodes are watched. A waiter watches its own node and the one ahead of it.
async fn wait_for_watches(namespace: &RelayedNamespace, count: usize) {
    let agrees = async || {
        let watches = namespace.ensemble().ask(0, "wchp").await;
        watches.matches(&namespace.root).count() == count
    };
    wait_until("the server has the expected watches", LONG_TIMEOUT, agrees).await;
}

#[test(stores)]
async fn tokens_rise_although_a_deleted_container_restarts_its_numbers() {
    let (namespace, client) = eager_namespace().await;
    let keeper = connect(&namespace.url()).await;

    let mut last = None;
    for _ in 0..3 {
        let guard = keeper.mutex("a").try_lock().await.unwrap();
        let children = client.list_children(&namespace.path("a")).await.unwrap();
        assert_matches!(&children[..], [only] if only.ends_with("-lock-0000000000"), "{children:?}");

        assert!(last < Some(guard.token()));
        last = Some(guard.token());

        guard.unlock().await.unwrap();
        wait_for_no_nodes(&namespace, &client).await;
    }
}

/// The keeper's first node had the number 0, and its second gets 1, as if no other client had come between. But the
/// container is new, and its node 0 belongs to the other keeper.
#[test(stores)]
async fn the_next_number_under_a_new_container_does_not_grant_the_lock() {
    let (namespace, client) = eager_namespace().await;
    let keeper = connect(&namespace.url()).await;
    let other = connect(&namespace.url()).await;

    keeper.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
    wait_for_no_nodes(&namespace, &client).await;

    let _guard = other.mutex("a").try_lock().await.unwrap();
    assert_matches!(keeper.mutex("a").try_lock().await, Err(Error::Busy { .. }));
}

#[test(wire)]
async fn odd_names_are_separate_locks() {
    let namespace = RelayedNamespace::on(Store::ZooKeeper).await;
    let keeper = connect(&namespace.url()).await;
    let other = connect(&namespace.url()).await;
    let mut names = [
        "a",
        "a/locks",
        "a%2Flocks",
        "/",
        ".",
        "..",
        "%clock",
        "\0\n",
        "ä \u{1f512}\u{e000}",
    ];

    let mut guards = Vec::new();
    for name in names {
        guards.push(keeper.mutex(name).try_lock().await.unwrap());
        assert_matches!(other.mutex(name).try_lock().await, Err(Error::Busy { .. }));
    }

    let mut scan = other.scan("*").unwrap();
    let mut found = Vec::new();
    while let Some(inspection) = scan.next().await.unwrap() {
        found.push(inspection.name);
    }

    found.sort();
    names.sort_unstable();
    assert_eq!(found, names);
}

#[test(stores)]
async fn waiters_and_observers_leave_no_watch_and_no_node() {
    let (namespace, client) = eager_namespace().await;
    let keeper = connect(&namespace.url()).await;
    let other = connect(&namespace.url()).await;
    let guard = keeper.mutex("a").lock().await.unwrap();

    let third = connect(&namespace.url()).await;
    let cancelled = spawn_waiter(&third, "a");
    let granted = spawn_waiter(&other, "a");
    wait_for_watches(&namespace, 3).await;

    cancelled.abort();
    wait_for_watches(&namespace, 2).await;

    guard.unlock().await.unwrap();
    granted.await.unwrap().unlock().await.unwrap();
    wait_for_watches(&namespace, 0).await;

    // An observer of an election has one watch, which ends with it. Its first `changed` returns the current state,
    // and the second waits.
    let mut observation = other.election("b").observe();
    let observer = tokio::spawn(async move { (observation.changed().await, observation.changed().await) });
    wait_for_watches(&namespace, 1).await;
    observer.abort();
    wait_for_watches(&namespace, 0).await;
    wait_for_no_nodes(&namespace, &client).await;
}

#[test(stores)]
async fn a_node_of_another_program_keeps_its_data_and_children() {
    let (namespace, client) = eager_namespace().await;
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    client.mkdir(&namespace.path("a/settings"), &options).await.unwrap();
    client.set_data(&namespace.path("a"), b"data", None).await.unwrap();

    let keeper = connect(&namespace.url()).await;
    keeper.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();

    let (data, stat) = client.get_data(&namespace.path("a")).await.unwrap();
    assert_eq!(data, b"data");
    assert_eq!(stat.version, 1);
    assert_eq!(stat.num_children, 1);
}

#[test(stores)]
async fn nodes_past_the_last_sequence_number_are_ordered_by_creation() {
    let (namespace, client) = eager_namespace().await;

    // The nodes are created in this order. From the second on, the counter has overflowed. The first is the holder.
    let children = [
        "z-lock-2147483646",
        "y-lock-2147483647",
        "x-lock--2147483648",
        "w-lock-2147483647",
    ];
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    for child in children {
        client
            .mkdir(&namespace.path(&format!("a/{child}")), &options)
            .await
            .unwrap();
    }

    let found = connect(&namespace.url()).await.inspect("a").await.unwrap();
    let waiting: Vec<_> = found.waiting.iter().map(|waiter| &*waiter.owner).collect();
    assert_eq!(waiting, children[1..]);
}
