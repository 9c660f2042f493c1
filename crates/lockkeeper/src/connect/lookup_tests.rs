//! Slow DNS lookups.

use std::time::Duration;

use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{RedisCluster, RedisFeature, RedisServer, ReplicatedGroup};
use redis::cmd;
use tokio::time::Instant;

use super::names_for_tests::{NEVER, delay_lookups, publish_addresses};
use crate::{Error, Keeper};

/// How long glibc waits for a dead name server before it asks the next.
const DEAD_NAME_SERVER: Duration = Duration::from_secs(5);

const SHORT_TIMEOUTS: &str = "connect-timeout=500ms&response-timeout=500ms";

/// Publishes a name for each sentinel below `domain`, and returns the names.
fn name_sentinels(group: &ReplicatedGroup, domain: &str) -> Vec<String> {
    let mut names = Vec::new();
    for (number, sentinel) in group.sentinels().iter().enumerate() {
        let name = format!("sentinel-{number}.{domain}");
        publish_addresses(&name, vec![sentinel.address()]);
        names.push(name);
    }
    names
}

async fn connect_by_names(sentinels: &[String]) -> Keeper {
    let url = format!("redis+sentinel://{}/{MASTER_NAME}", sentinels.join(","));
    Keeper::connect(&url).await.unwrap()
}

/// Asserts that the keeper locks on the node `master` within 15 seconds.
async fn assert_locking_resumes(keeper: &Keeper, group: &ReplicatedGroup, master: usize) {
    let deadline = Instant::now() + Duration::from_secs(15);

    // An old master that is still alive grants locks until the keeper has found the new one.
    for number in 0.. {
        let name = format!("probe:{number}");
        let left = deadline.saturating_duration_since(Instant::now());
        assert_in_time!(!left.is_zero(), "the keeper still uses the old master");

        let guard = keeper.mutex(&name).max_wait(left).lock().await;
        assert_in_time!(guard.is_ok(), "{guard:?}");
        if group.ask(master, cmd("EXISTS").arg(&name)).await == Some(true) {
            note!("resumed with {:?} to spare", deadline - Instant::now());
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[derive(Clone, Copy, Debug)]
enum Failover {
    Crash,
    Planned,
}

#[test(timed = [Failover::Crash, Failover::Planned], multi_thread)]
async fn locking_resumes_after_a_failover_while_a_name_server_is_dead(failover: Failover) {
    let group = ReplicatedGroup::start().await;
    let sentinels = name_sentinels(&group, &format!("{failover:?}.test").to_lowercase());
    let keeper = connect_by_names(&sentinels).await;

    for name in &sentinels {
        delay_lookups(name, DEAD_NAME_SERVER);
    }
    let master = match failover {
        Failover::Crash => {
            group.nodes()[0].kill();
            group.wait_for_master_other_than(0).await
        }
        Failover::Planned => group.fail_over().await,
    };

    assert_locking_resumes(&keeper, &group, master).await;
}

/// Each connection then needs two lookups, one after the other.
#[test(timed, multi_thread)]
async fn locking_resumes_if_the_sentinels_announce_a_name_too() {
    // The sentinels must resolve this name themselves. The system takes it for 127.0.0.1, and no other test uses it.
    const NODE_NAME: &str = "127.1";
    RedisFeature::SentinelHostNames.require();
    let group = ReplicatedGroup::builder().announce_host(NODE_NAME).start().await;
    let sentinels = name_sentinels(&group, "announcing.test");
    let keeper = connect_by_names(&sentinels).await;

    for name in sentinels.iter().map(String::as_str).chain([NODE_NAME]) {
        delay_lookups(name, DEAD_NAME_SERVER);
    }
    group.nodes()[0].kill();
    let master = group.wait_for_master_other_than(0).await;

    assert_locking_resumes(&keeper, &group, master).await;
}

#[derive(Clone, Copy, Debug)]
enum ClusterChange {
    Failover,
    Rebuild,
}

/// Only the seed can name the new master, and each lookup of the seed outlasts the timeout for reading a slot map.
#[test(stores = [ClusterChange::Failover, ClusterChange::Rebuild], multi_thread)]
async fn a_cluster_is_followed_while_lookups_are_slow(change: ClusterChange) {
    let (old, rebuilt) = tokio::join!(RedisCluster::start(1, true), RedisCluster::start(1, false));
    let seed = format!("{change:?}.cluster.test").to_lowercase();
    publish_addresses(&seed, vec![old.master(0).address()]);
    let keeper = Keeper::connect(&format!("redis+cluster://{seed}")).await.unwrap();

    let master = match change {
        ClusterChange::Failover => {
            old.fail_over(0).await;
            old.replica(0)
        }
        ClusterChange::Rebuild => {
            old.replica(0).kill();
            rebuilt.master(0)
        }
    };
    old.master(0).kill();
    publish_addresses(&seed, vec![master.address()]);
    delay_lookups(&seed, DEAD_NAME_SERVER / 2);

    let _guard = keeper
        .mutex("a")
        .max_wait(Duration::from_secs(20))
        .lock()
        .await
        .unwrap();
    assert!(master.query::<bool>(cmd("EXISTS").arg("a")).await);
}

#[derive(Clone, Copy, Debug)]
enum Deployment {
    Redis,
    Replicas,
    Sentinel,
    Cluster,
    Quorum,
    Etcd,
    ZooKeeper,
    Postgres,
    Kubernetes,
}

const DEPLOYMENTS: [Deployment; 9] = [
    Deployment::Redis,
    Deployment::Replicas,
    Deployment::Sentinel,
    Deployment::Cluster,
    Deployment::Quorum,
    Deployment::Etcd,
    Deployment::ZooKeeper,
    Deployment::Postgres,
    Deployment::Kubernetes,
];

impl Deployment {
    fn url(self, host: &str) -> String {
        let start = match self {
            Self::Redis => format!("redis://{host}?"),
            Self::Replicas => format!("redis://{host}?replicas=1&"),
            Self::Sentinel => format!("redis+sentinel://{host}/main?"),
            Self::Cluster => format!("redis+cluster://{host}?"),
            Self::Quorum => format!("quorum://{host}:1,{host}:2,{host}:3?"),
            Self::Etcd => format!("etcd://{host}/locks?"),
            Self::ZooKeeper => format!("zookeeper://{host}/locks?"),
            Self::Postgres => format!("postgres://user@{host}/locks?"),
            Self::Kubernetes => format!("kubernetes+http://{host}:8001/locks?"),
        };
        start + SHORT_TIMEOUTS
    }
}

#[track_caller]
fn assert_names_the_lookup(error: &Error, host: &str) {
    let message = error.to_string();
    assert!(error.is_unreachable(), "{error:?}");
    assert!(message.contains(&format!("DNS lookup of {host}")), "{message}");
}

#[test(timed = DEPLOYMENTS)]
async fn a_timeout_during_a_lookup_says_so(deployment: Deployment) {
    let host = format!("hanging.{deployment:?}.test").to_lowercase();
    delay_lookups(&host, NEVER);
    let url = deployment.url(&host);

    let error = Keeper::connect(&url).await.unwrap_err();
    assert_names_the_lookup(&error, &host);

    let keeper = Keeper::connect_lazy(&url).unwrap();
    let wait = Duration::from_secs(2);
    let error = match deployment {
        Deployment::Kubernetes => keeper.election("a").max_wait(wait).campaign().await.unwrap_err(),
        _ => keeper.mutex("a").max_wait(wait).lock().await.unwrap_err(),
    };
    assert_names_the_lookup(&error, &host);

    let error = keeper.inspect("a").await.unwrap_err();
    assert_names_the_lookup(&error, &host);
}

#[test(timed)]
async fn a_timeout_after_its_lookup_does_not_blame_a_lookup() {
    let server = RedisServer::start();
    publish_addresses("frozen.cache.test", vec![server.address()]);
    server.freeze();

    // The lookup of another host, whose name ends in the same way, hangs meanwhile.
    delay_lookups("cache.test", NEVER);
    let _other = Keeper::connect_lazy("redis://cache.test").unwrap();
    let connected = Keeper::connect(&Deployment::Redis.url("frozen.cache.test")).await;

    let message = connected.unwrap_err().to_string();
    assert!(message.contains("timed out"), "{message}");
    assert!(!message.contains("DNS"), "{message}");
}
