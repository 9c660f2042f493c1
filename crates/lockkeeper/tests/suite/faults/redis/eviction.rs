//! The warning about a server that may evict held locks.

use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisCluster, RedisServer};

use crate::fixture::SOON;
use crate::fixture::warnings::ServerWarnings;

/// Uses a keeper on each of the servers, before and after a reconnection. Returns its warnings about eviction.
async fn eviction_warnings(url: &str, servers: &[&RedisServer]) -> Vec<String> {
    let warnings = ServerWarnings::about(servers.iter().map(|server| server.address()));
    let keeper = Keeper::connect(url).await.unwrap();

    for round in 0..2 {
        for server in servers {
            server.disconnect_clients().await;
        }
        // These tags are on the three masters of a cluster.
        for tag in ["{a}", "{b}", "{c}"] {
            let mutex = keeper.mutex(format!("{tag}:{round}")).max_wait(SOON);
            drop(mutex.lock().await.unwrap());
        }
    }

    let mut lines = warnings.lines();
    lines.retain(|line| line.contains("evict"));
    lines
}

#[test(stores)]
async fn only_a_memory_limit_with_a_policy_that_evicts_is_warned_of() {
    let server = RedisServer::start();
    for (limit, policy, expected) in [
        ("1gb", "volatile-lru", 1),
        ("1gb", "allkeys-lfu", 1),
        ("1gb", "noeviction", 0),
        ("0", "allkeys-lru", 0),
    ] {
        server.set_config("maxmemory", limit).await;
        server.set_config("maxmemory-policy", policy).await;

        let warnings = eviction_warnings(&server.url(), &[&server]).await;

        assert_eq!(warnings.len(), expected, "{limit} {policy}: {warnings:?}");
        assert!(warnings.iter().all(|line| line.contains(policy)), "{warnings:?}");
    }
}

#[test(stores)]
async fn a_cluster_is_warned_of_once() {
    let cluster = RedisCluster::start_with(3, false, |node| {
        node.config("maxmemory", "1gb")
            .config("maxmemory-policy", "volatile-ttl")
    })
    .await;

    let warnings = eviction_warnings(&cluster.url(), &cluster.nodes().collect::<Vec<_>>()).await;

    assert_eq!(warnings.len(), 1, "{warnings:?}");
}
