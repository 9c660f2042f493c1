//! TLS on a real cluster. Every node is reached only over TLS, under the name that it announces.

use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, Unlocked};
use lockkeeper_testkit::{Authority, Identity, RedisCluster, RedisServer, ServerBuilder, wait_until};
use redis::cmd;

use super::{are_encrypted, tls_parameters};

/// The time limit for a hung test. It allows for a failover of several seconds.
const PATIENCE: Duration = Duration::from_secs(30);

/// A TLS cluster of three masters that requires client certificates.
struct Bed {
    authority: Authority,
    client: Identity,
    cluster: RedisCluster,
}

impl Bed {
    /// Starts nodes with a certificate for `name`. Returns `None` without TLS support.
    async fn new(name: &str, with_replicas: bool, options: impl Fn(ServerBuilder) -> ServerBuilder) -> Option<Self> {
        RedisServer::builder().can_speak_tls().then_some(())?;
        let authority = Authority::new();
        let identity = authority.issue(&[name]);
        let options = |node: ServerBuilder| options(node.tls_cluster(&identity, &authority));
        Some(Self {
            cluster: RedisCluster::start_with(3, with_replicas, options).await,
            client: authority.issue(&["a client"]),
            authority,
        })
    }

    fn parameters(&self) -> String {
        tls_parameters(&self.authority, &self.client)
    }

    async fn keeper(&self, host: &str, more: &str) -> Keeper {
        let url = format!("{}?{}{more}", self.cluster.tls_url(host), self.parameters());
        Keeper::connect(&url).await.expect("a running cluster")
    }

    /// A name on the shard of the master with this index.
    async fn name_on(&self, index: usize) -> String {
        for number in 0..1_000 {
            let name = format!("name-{number}");
            if self.cluster.first_master_of(self.cluster.slot(&name).await) == index {
                return name;
            }
        }
        panic!("a thousand names, and none on master {index}");
    }

    /// Takes and frees a lock on every shard.
    async fn use_every_shard(&self, keeper: &Keeper) {
        for index in 0..3 {
            let name = self.name_on(index).await;
            let guard = keeper.mutex(&name).wait(PATIENCE).lock().await.unwrap();
            let found: i64 = self.cluster.master(index).query(cmd("EXISTS").arg(&name)).await;
            assert_eq!(found, 1, "{name} is on master {index}");
            assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_of_every_shard_are_held_waited_for_and_renewed_over_tls() {
    let Some(bed) = Bed::new("127.0.0.1", false, |node| node).await else {
        return;
    };
    let (first, second) = (bed.keeper("127.0.0.1", "").await, bed.keeper("127.0.0.1", "").await);
    let mut held = Vec::new();
    for index in 0..3 {
        let name = bed.name_on(index).await;
        let lease = Lease::renewed(Duration::from_secs(2));
        let guard = first.mutex(&name).lease(lease).lock().await.unwrap();
        let waiting = tokio::spawn({
            let mutex = second.mutex(&name).wait(PATIENCE);
            async move { mutex.lock().await }
        });
        let channel = format!("redisson_lock__channel:{{{name}}}");
        wait_until("a subscription in the shard", PATIENCE, async || {
            let reported: Vec<String> = bed
                .cluster
                .master(index)
                .query(cmd("PUBSUB").arg("SHARDCHANNELS"))
                .await;
            if reported.contains(&channel) {
                Ok(())
            } else {
                Err(reported)
            }
        })
        .await;
        held.push((guard, waiting));
    }
    for (guard, _) in &held {
        let mut last = guard.remaining();
        wait_until("a renewal", PATIENCE, async || {
            let before = std::mem::replace(&mut last, guard.remaining());
            (last > before).then_some(()).ok_or(())
        })
        .await;
    }
    are_encrypted(bed.cluster.nodes()).await;
    for (guard, waiting) in held {
        guard.unlock().await.unwrap();
        waiting.await.unwrap().unwrap().unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_that_move_and_masters_that_change_are_followed_over_tls() {
    let Some(bed) = Bed::new("127.0.0.1", true, |node| node).await else {
        return;
    };
    let keeper = bed.keeper("127.0.0.1", "").await;
    let cluster = &bed.cluster;
    let name = bed.name_on(0).await;
    let (slot, from, to) = (cluster.slot(&name).await, cluster.master(0), cluster.master(1));
    let guard = keeper.mutex(&name).lock().await.unwrap();
    cluster.begin_move(slot, from, to).await;
    cluster.end_move(slot, from, to).await;
    guard.extend(PATIENCE).await.unwrap();
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));

    let name = bed.name_on(2).await;
    let lease = Lease::renewed(Duration::from_secs(4));
    let guard = keeper.mutex(&name).lease(lease).lock().await.unwrap();
    cluster.fail_over(2).await;
    // Longer than the lease: it is renewed on the new master.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    are_encrypted([cluster.master(1), cluster.replica(2)].into_iter()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_verified_by_announced_or_configured_names() {
    let announced = |node: ServerBuilder| {
        node.config("cluster-announce-hostname", "localhost")
            .config("cluster-preferred-endpoint-type", "hostname")
    };
    // The certificate is not valid for 127.0.0.1, so the client must use the names from the slot map.
    let Some(bed) = Bed::new("localhost", false, announced).await else {
        return;
    };
    bed.use_every_shard(&bed.keeper("localhost", "").await).await;
    let Some(bed) = Bed::new("redis.internal", false, |node| node).await else {
        return;
    };
    let keeper = bed.keeper("127.0.0.1", "&tls-server-name=redis.internal").await;
    bed.use_every_shard(&keeper).await;

    let url = format!("{}?{}", bed.cluster.tls_url("127.0.0.1"), bed.parameters());
    let error = Keeper::connect(&url).await.unwrap_err();
    let fault = "wrong name";
    assert!(
        matches!(&error, Error::Tls { fault: found, .. } if *found == fault),
        "{error:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_untrusted_cluster_connection_fails_without_plain_text_fallback() {
    let Some(bed) = Bed::new("127.0.0.1", false, |node| node).await else {
        return;
    };
    let url = bed.cluster.tls_url("127.0.0.1");
    let ca = bed.authority.file().display();
    for (url, fault) in [
        (url.clone(), "unknown issuer"),
        (format!("{url}?tls-ca={ca}"), "client certificate"),
        (
            format!(
                "{}?{}",
                bed.cluster.url().replacen("redis", "rediss", 1),
                bed.parameters()
            ),
            "not TLS",
        ),
    ] {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert!(
            matches!(&error, Error::Tls { fault: found, .. } if *found == fault),
            "{url}: {error:?}"
        );
    }
    let error = Keeper::connect(&url.replacen("rediss", "redis", 1)).await.unwrap_err();
    assert!(
        error.is_unreachable() && error.to_string().contains("rediss://"),
        "{error}"
    );

    // The same with one seed node.
    let url = format!(
        "rediss+cluster://{}?{}",
        bed.cluster.master(1).tls_address(),
        bed.parameters()
    );
    let keeper = Keeper::connect(&url).await.unwrap();
    bed.use_every_shard(&keeper).await;
    are_encrypted(bed.cluster.nodes()).await;
}
