//! A keeper stays away from a *stranger* at a former node's address, but follows its own cluster through any change.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Lease};
use lockkeeper_testkit::{Proxy, RedisCluster, RedisServer, Relay, wait_until};
use redis::cmd;

use super::{SOON, exists, keeper, name_on, tolerant_cluster};
use crate::fixture::{HOUR, ms};

/// How soon locking must resume.
const RECOVERY: Duration = Duration::from_secs(10);

async fn keeper_with_seed(seed: SocketAddr) -> Keeper {
    Keeper::connect(&format!("redis+cluster://{seed}")).await.unwrap()
}

async fn assert_locks_on(keeper: &Keeper, name: &str, node: &RedisServer) {
    let mutex = keeper.mutex(name);
    let guard = wait_until("a grant", RECOVERY, async || mutex.try_lock().await).await;
    assert!(exists(node, name).await);
    guard.unlock().await.unwrap();
}

/// Tries a held lock until it is reported as busy. It must never be granted.
async fn assert_finds_it_busy(keeper: &Keeper, name: &str) {
    let mutex = keeper.mutex(name);
    wait_until("a busy reply", RECOVERY, async || match mutex.try_lock().await {
        Ok(_) => panic!("a held lock was granted"),
        Err(Error::Busy { .. }) => Ok(()),
        Err(error) => Err(error),
    })
    .await;
}

/// Locks `name` for an hour, kills the first master, and promotes its replica, which has that lock.
async fn lock_and_fail_over(cluster: &RedisCluster, name: &str) {
    let holder = Keeper::connect(&format!("{}?replicas=1", cluster.url())).await.unwrap();
    let mutex = holder.mutex(name).lease(Lease::fixed(HOUR));
    let guard = wait_until("a confirmed grant", SOON, async || mutex.lock().await).await;
    guard.leave_to_expire().unwrap();

    cluster.master(0).kill();
    let () = cluster
        .replica(0)
        .query(cmd("CLUSTER").arg("FAILOVER").arg("TAKEOVER"))
        .await;
    cluster.wait_for_takeover(0).await;
}

async fn replicated_cluster(masters: usize) -> RedisCluster {
    RedisCluster::start_with(masters, true, |node| {
        // A slot map leaves out a replica until it has received something.
        node.config("repl-ping-replica-period", "1")
            .config("cluster-node-timeout", "5000")
    })
    .await
}

#[derive(Clone, Copy, Debug)]
enum Stranger {
    Cluster,
    SingleServer,
    WithPassword,
}

impl Stranger {
    async fn start(self) -> RedisServer {
        match self {
            Self::Cluster => tolerant_cluster(1).await.into_only_node(),
            Self::SingleServer => RedisServer::start(),
            Self::WithPassword => RedisServer::builder().password("another").start(),
        }
    }
}

#[test(stores = [Stranger::Cluster, Stranger::SingleServer, Stranger::WithPassword], multi_thread)]
async fn a_stranger_at_a_dead_masters_address_grants_nothing(stranger: Stranger) {
    let (cluster, stranger) = tokio::join!(replicated_cluster(2), stranger.start());
    // A server without a password accepts any.
    let quiet = Keeper::builder()
        .password("ours")
        .connect(&cluster.url())
        .await
        .unwrap();
    let name = name_on(&cluster, 0).await;

    lock_and_fail_over(&cluster, &name).await;
    let _reused = Relay::between(cluster.master(0).address(), stranger.address());

    assert_finds_it_busy(&quiet, &name).await;
    assert_locks_on(&quiet, &name_on(&cluster, 1).await, cluster.master(1)).await;
    assert_eq!(stranger.calls("evalsha").await, 0);
}

/// A keeper whose slot map has the only master and its replica.
async fn keeper_that_knows_the_replica(cluster: &RedisCluster, url: &str) -> Keeper {
    wait_until("a map with the replica", SOON, async || {
        let ranges: Vec<Vec<redis::Value>> = cluster.master(0).query(cmd("CLUSTER").arg("SLOTS")).await;
        matches!(&ranges[0][..], [_first, _last, _master, _replica])
    })
    .await;
    Keeper::connect(url).await.unwrap()
}

#[test(stores = [Stranger::Cluster, Stranger::SingleServer], multi_thread)]
async fn a_former_replica_outweighs_a_stranger_at_the_only_seed(stranger: Stranger) {
    let (cluster, stranger) = tokio::join!(replicated_cluster(1), stranger.start());
    let quiet = keeper_that_knows_the_replica(&cluster, &cluster.url()).await;

    lock_and_fail_over(&cluster, "a").await;
    let _reused = Relay::between(cluster.master(0).address(), stranger.address());

    assert_finds_it_busy(&quiet, "a").await;
}

/// Restarts a dead master with its id and its slots, as a cluster of its own.
fn restart_without_peers(node: &RedisServer) {
    let file = node.folder().join("nodes.conf");
    let saved = fs::read_to_string(&file).unwrap();
    let own_line = saved.lines().find(|line| line.contains("myself")).unwrap();
    fs::write(file, format!("{own_line}\n")).unwrap();
    node.restart_empty();
}

#[test(timed, multi_thread)]
async fn a_seed_that_has_left_for_another_cluster_is_not_followed() {
    let cluster = replicated_cluster(1).await;
    let former = cluster.master(0);
    let promoted = cluster.replica(0);
    let url = format!("{},{}", cluster.url(), promoted.address());
    let keeper = keeper_that_knows_the_replica(&cluster, &url).await;
    lock_and_fail_over(&cluster, "held").await;
    assert_finds_it_busy(&keeper, "held").await;

    promoted.kill();
    restart_without_peers(former);

    // A restarted master refuses requests for its first two seconds.
    let error = keeper.mutex("held").max_wait(ms(4_000)).lock().await.unwrap_err();
    assert!(error.is_retryable(), "{error:?}");
    assert_eq!(former.calls("evalsha").await, 0);
}

#[test(timed, multi_thread)]
async fn a_cluster_at_only_half_of_the_seeds_is_not_followed() {
    let (cluster, stranger) = tokio::join!(tolerant_cluster(2), Stranger::Cluster.start());
    let mutex = keeper(&cluster).await.mutex(name_on(&cluster, 0).await);

    cluster.master(0).kill();
    cluster.master(1).kill();
    let _reused = Relay::between(cluster.master(0).address(), stranger.address());

    let error = mutex.max_wait(ms(3_000)).lock().await.unwrap_err();
    assert!(error.is_retryable(), "{error:?}");
    assert!(error.to_string().contains("outside this cluster"), "{error}");
}

#[test(stores = [1_usize, 3], multi_thread)]
async fn a_cluster_that_is_rebuilt_in_place_is_followed(masters: usize) {
    let cluster = tolerant_cluster(masters).await;
    let keeper = keeper(&cluster).await;
    let name = name_on(&cluster, 0).await;
    assert_locks_on(&keeper, &name, cluster.master(0)).await;

    cluster.rebuild().await;

    assert_locks_on(&keeper, &name, cluster.master(0)).await;
}

#[derive(Clone, Copy, Debug)]
enum OldSeed {
    FallsSilent,
    KnowsNoSlots,
}

/// The seed is a proxy, which stands for a name. The keeper's connection to it stays open, but has become useless.
#[test(stores = [OldSeed::FallsSilent, OldSeed::KnowsNoSlots], multi_thread)]
async fn a_cluster_that_is_rebuilt_behind_one_name_is_followed(old_seed: OldSeed) {
    let (old, new) = tokio::join!(tolerant_cluster(2), tolerant_cluster(1));
    let seed = Proxy::start(old.master(1).address());
    let keeper = keeper_with_seed(seed.address()).await;
    let name = name_on(&old, 0).await;

    old.master(0).kill();
    wait_until("refreshes of the map", SOON, async || {
        drop(keeper.mutex(&name).try_lock().await.unwrap_err());
        seed.requests_of("CLUSTER") > 3
    })
    .await;

    seed.set_upstream(new.master(0).address());
    match old_seed {
        OldSeed::FallsSilent => old.master(1).freeze(),
        OldSeed::KnowsNoSlots => {
            let () = old.master(1).query(&cmd("FLUSHALL")).await;
            let () = old.master(1).query(cmd("CLUSTER").arg("RESET")).await;
        }
    }

    assert_locks_on(&keeper, &name, new.master(0)).await;
}

/// Only Linux has further loopback addresses. The URL's second seed is dead, so only the id can identify the node.
#[cfg(target_os = "linux")]
#[test(stores, multi_thread)]
async fn a_node_is_recognised_at_a_new_address() {
    let cluster = RedisCluster::start_with(1, false, |node| node.config("cluster-announce-ip", "127.0.0.2")).await;
    let node = cluster.master(0);
    let listen_on = |host| Relay::between(([127, 0, 0, host], node.address().port()).into(), node.address());
    let old_address = listen_on(2);
    let url = format!("{},{}", cluster.url(), lockkeeper_testkit::free_address());
    let keeper = Keeper::connect(&url).await.unwrap();
    assert_locks_on(&keeper, "a", node).await;

    let new_address = listen_on(3);
    let () = node
        .query(cmd("CONFIG").arg(&["SET", "cluster-announce-ip", "127.0.0.3"]))
        .await;
    old_address.hold();

    assert_locks_on(&keeper, "b", node).await;
    assert!(new_address.accepted() > 0);
}

/// The busy keeper outlives all addresses of its URL. The quiet one misses every step, and has only its seed's name.
#[test(stores, multi_thread)]
async fn nodes_that_are_replaced_one_by_one_are_followed() {
    let mut cluster = tolerant_cluster(2).await;
    let seed = Proxy::start(cluster.master(0).address());
    let quiet = keeper_with_seed(seed.address()).await;
    let busy = keeper(&cluster).await;

    for shard in 0..2 {
        cluster.replace_master(shard).await;
        assert_locks_on(&busy, &name_on(&cluster, shard).await, cluster.master(shard)).await;
    }

    seed.set_upstream(cluster.master(0).address());
    assert_locks_on(&quiet, &name_on(&cluster, 0).await, cluster.master(0)).await;
}

/// One seed is healthy. The other is a node that has not joined, and so returns no map.
#[test(timed, multi_thread)]
async fn refreshes_of_the_map_open_few_connections() {
    let cluster = tolerant_cluster(2).await;
    let outsider = RedisServer::builder().cluster_node().start();
    let seeds = [cluster.master(1), &outsider].map(|node| Relay::start(node.address()));
    let url = format!("redis+cluster://{},{}", seeds[0].address(), seeds[1].address());
    let mutex = Keeper::connect(&url).await.unwrap().mutex(name_on(&cluster, 0).await);

    cluster.master(0).kill();
    drop(mutex.max_wait(ms(3_000)).lock().await.unwrap_err());

    // One for the first map, one for the refreshes, and one to spare for a stalled machine.
    for seed in seeds {
        assert!((2..=3).contains(&seed.accepted()), "{} connections", seed.accepted());
    }
}
