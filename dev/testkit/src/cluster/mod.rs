//! A real Redis cluster for one test: masters with one replica each, on free loopback ports.

use std::time::Duration;

use redis::{Value, cmd};

use crate::server::{RedisFeature, RedisServer, ServerBuilder};
use crate::wait::wait_until;

/// Timeout for forming the cluster, a failover or a slot migration.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

const SLOTS: u16 = 16_384;

/// A running cluster. Dropping it kills its servers.
///
/// ```no_run
/// # async fn example() {
/// let cluster = lockkeeper_testkit::RedisCluster::start(3, true).await;
/// println!("{}", cluster.url());
/// cluster.master(0).kill();
/// # }
/// ```
#[derive(Debug)]
pub struct RedisCluster {
    masters: Vec<RedisServer>,
    replicas: Vec<RedisServer>,
}

impl RedisCluster {
    /// Starts `masters` masters, optionally with one replica each.
    ///
    /// Returns once every node knows the whole cluster.
    ///
    /// # Panics
    ///
    /// If it does not come up in half a minute.
    pub async fn start(masters: usize, with_replicas: bool) -> Self {
        Self::start_with(masters, with_replicas, |node| node).await
    }

    /// As [`start`](Self::start), with more options for each node, such as [`ServerBuilder::tls_cluster`].
    ///
    /// # Panics
    ///
    /// As [`start`](Self::start).
    pub async fn start_with(
        masters: usize,
        with_replicas: bool,
        options: impl Fn(ServerBuilder) -> ServerBuilder,
    ) -> Self {
        let replicas = if with_replicas { masters } else { 0 };
        let start = || options(node()).start();
        let cluster = Self {
            masters: (0..masters).map(|_| start()).collect(),
            replicas: (0..replicas).map(|_| start()).collect(),
        };

        cluster.form().await;
        cluster
    }

    /// The initial master of shard `index`.
    #[must_use]
    pub fn master(&self, index: usize) -> &RedisServer {
        &self.masters[index]
    }

    /// The node of a cluster that has only one.
    #[must_use]
    pub fn into_only_node(mut self) -> RedisServer {
        self.masters.remove(0)
    }

    /// The initial replica of shard `index`.
    #[must_use]
    pub fn replica(&self, index: usize) -> &RedisServer {
        &self.replicas[index]
    }

    /// The channels with subscribers on the initial master of a shard. From Redis 7 on, only sharded ones count.
    pub async fn channels_of(&self, index: usize) -> Vec<String> {
        let master = self.master(index);
        let kind = if master.version().has_sharded_channels() {
            "SHARDCHANNELS"
        } else {
            "CHANNELS"
        };
        master.query(cmd("PUBSUB").arg(kind)).await
    }

    /// All servers.
    pub fn nodes(&self) -> impl Iterator<Item = &RedisServer> {
        self.masters.iter().chain(&self.replicas)
    }

    /// Address for clients: `redis+cluster://host:port,host:port,..`, of the masters at the start.
    #[must_use]
    pub fn url(&self) -> String {
        let hosts: Vec<_> = self.masters.iter().map(|node| node.address().to_string()).collect();
        format!("redis+cluster://{}", hosts.join(","))
    }

    /// As [`url`](Self::url), for the ports that speak TLS: `rediss+cluster://host:port,..`.
    ///
    /// # Panics
    ///
    /// If there are none.
    #[must_use]
    pub fn tls_url(&self, host: &str) -> String {
        let ports = self.masters.iter().map(|node| node.tls_address().port());
        let hosts: Vec<_> = ports.map(|port| format!("{host}:{port}")).collect();
        format!("rediss+cluster://{}", hosts.join(","))
    }

    /// The slot of `key`, as computed by the server.
    pub async fn slot(&self, key: &str) -> u16 {
        self.living().query(cmd("CLUSTER").arg("KEYSLOT").arg(key)).await
    }

    /// The index of the master that had the slot at the start.
    #[must_use]
    pub fn first_master_of(&self, slot: u16) -> usize {
        (0..self.masters.len())
            .find(|index| self.range(*index).contains(&slot))
            .expect("every slot is some master's")
    }

    /// Promotes the replica of shard `index` by a manual failover, and waits until all nodes agree.
    pub async fn fail_over(&self, index: usize) {
        let replica = &self.replicas[index];
        let _: String = replica.query(cmd("CLUSTER").arg("FAILOVER")).await;
        self.wait_for_takeover(index).await;
    }

    /// Waits until every live node sees the replica of shard `index` as a master.
    pub async fn wait_for_takeover(&self, index: usize) {
        self.wait_until_master(&self.replicas[index]).await;
    }

    async fn wait_until_master(&self, promoted: &RedisServer) {
        let id = id(promoted).await;
        for node in self.nodes().filter(|node| node.is_running()) {
            wait_until("a new master", LONG_TIMEOUT, async || {
                let nodes: String = node.query(cmd("CLUSTER").arg("NODES")).await;
                let line = nodes.lines().find(|line| line.starts_with(&id)).unwrap_or_default();
                if line.contains("master") { Ok(()) } else { Err(nodes) }
            })
            .await;
        }
    }

    /// Starts a slot migration. From now on the source redirects requests for missing keys.
    pub async fn begin_move(&self, slot: u16, from: &RedisServer, to: &RedisServer) {
        let set = |state: &str, peer: String| {
            let mut command = cmd("CLUSTER");
            command.arg("SETSLOT").arg(slot).arg(state).arg(peer);
            command
        };
        let _: String = to.query(&set("IMPORTING", id(from).await)).await;
        let _: String = from.query(&set("MIGRATING", id(to).await)).await;
    }

    /// Migrates the slot's keys and completes the migration on all masters.
    pub async fn end_move(&self, slot: u16, from: &RedisServer, to: &RedisServer) {
        loop {
            let keys: Vec<Vec<u8>> = from.query(cmd("CLUSTER").arg("GETKEYSINSLOT").arg(slot).arg(100)).await;
            if keys.is_empty() {
                break;
            }

            let mut migrate = cmd("MIGRATE");
            migrate
                .arg(to.address().ip().to_string())
                .arg(to.address_for_peers().port())
                .arg("")
                .arg(0)
                .arg(5_000)
                .arg("KEYS")
                .arg(keys);
            let _: String = from.query(&migrate).await;
        }

        let owner = id(to).await;
        // Update the new owner first, so that the slot always has an owner.
        for node in [to, from].into_iter().chain(&self.masters) {
            let mut command = cmd("CLUSTER");
            command.arg("SETSLOT").arg(slot).arg("NODE").arg(&owner);
            let _: Value = node.query(&command).await;
        }
    }

    /// Takes a master out as `redis-cli --cluster del-node` does: it keeps running, and knows no slots.
    ///
    /// Its slots and keys go to the master `heir`.
    pub async fn remove_master(&self, index: usize, heir: usize) {
        let removed = self.master(index);
        let heir = self.master(heir);

        let mut empty_slots: Vec<_> = self.range(index).collect();
        while let Some(key) = removed.query::<Option<String>>(&cmd("RANDOMKEY")).await {
            let slot = self.slot(&key).await;
            self.begin_move(slot, removed, heir).await;
            self.end_move(slot, removed, heir).await;
            empty_slots.retain(|empty| *empty != slot);
        }

        let removed_id = id(removed).await;
        for node in self.nodes().filter(|node| node.address() != removed.address()) {
            let () = node.query(cmd("CLUSTER").arg("FORGET").arg(&removed_id)).await;
        }
        let () = removed.query(cmd("CLUSTER").arg("RESET")).await;
        let () = heir.query(cmd("CLUSTER").arg("ADDSLOTS").arg(empty_slots)).await;
    }

    /// Replaces the master of a shard without replicas by a new node, which has another address and id.
    pub async fn replace_master(&mut self, index: usize) {
        self.replicas.push(node().start());
        self.introduce().await;
        let old_id = id(self.master(index)).await;
        let () = self
            .replica(0)
            .query(cmd("CLUSTER").arg("REPLICATE").arg(&old_id))
            .await;
        self.wait_until_whole().await;

        let new = self.replicas.remove(0);
        self.master(index).kill();
        let () = new.query(cmd("CLUSTER").arg("FAILOVER").arg("TAKEOVER")).await;
        self.wait_until_master(&new).await;

        self.masters[index] = new;
        for node in self.nodes() {
            let () = node.query(cmd("CLUSTER").arg("FORGET").arg(&old_id)).await;
        }
        self.wait_until_whole().await;
    }

    /// Restarts all nodes without their data and ids, and forms a new cluster at the same addresses.
    pub async fn rebuild(&self) {
        for node in self.nodes() {
            node.kill();
        }
        for node in self.nodes() {
            std::fs::remove_file(node.folder().join("nodes.conf")).expect("the node has saved its id");
            node.restart_empty();
        }
        self.form().await;
    }

    async fn form(&self) {
        self.share_slots().await;
        self.introduce().await;
        self.follow().await;
        self.wait_until_whole().await;
    }

    fn living(&self) -> &RedisServer {
        self.nodes().find(|node| node.is_running()).expect("a living node")
    }

    fn range(&self, index: usize) -> std::ops::RangeInclusive<u16> {
        let share = SLOTS / u16::try_from(self.masters.len()).expect("few masters");
        let first = share * u16::try_from(index).expect("few masters");
        let last = if index + 1 == self.masters.len() {
            SLOTS - 1
        } else {
            first + share - 1
        };
        first..=last
    }

    async fn share_slots(&self) {
        for (index, master) in self.masters.iter().enumerate() {
            let mut command = cmd("CLUSTER");
            command.arg("ADDSLOTS").arg(self.range(index).collect::<Vec<_>>());
            let _: String = master.query(&command).await;
        }
    }

    /// Introduces the nodes to each other, and waits until each knows all.
    async fn introduce(&self) {
        let first = &self.masters[0];
        for node in self.nodes().skip(1) {
            let mut command = cmd("CLUSTER");
            command
                .arg("MEET")
                .arg(node.address().ip().to_string())
                .arg(node.address_for_peers().port());
            let _: String = first.query(&command).await;
        }

        let count = self.nodes().count();
        for node in self.nodes() {
            wait_until("all nodes known", LONG_TIMEOUT, async || {
                let nodes: String = node.query(cmd("CLUSTER").arg("NODES")).await;
                let known = nodes.lines().filter(|line| !line.contains("handshake")).count();
                if known == count { Ok(()) } else { Err(nodes) }
            })
            .await;
        }
    }

    /// Makes each replica follow its master.
    async fn follow(&self) {
        for (replica, master) in self.replicas.iter().zip(&self.masters) {
            let mut command = cmd("CLUSTER");
            command.arg("REPLICATE").arg(id(master).await);
            let _: String = replica.query(&command).await;
        }
    }

    async fn wait_until_whole(&self) {
        for node in self.nodes() {
            wait_until("a whole cluster", LONG_TIMEOUT, async || {
                let reported: String = node.query(cmd("CLUSTER").arg("INFO")).await;
                if reported.contains("cluster_state:ok") {
                    Ok(())
                } else {
                    Err(reported)
                }
            })
            .await;
        }

        for replica in &self.replicas {
            wait_until("a replica in step", LONG_TIMEOUT, async || {
                let reported: String = replica.query(cmd("INFO").arg("replication")).await;
                if reported.contains("master_link_status:up") {
                    Ok(())
                } else {
                    Err(reported)
                }
            })
            .await;
        }

        let replicas = self.replicas.len();
        for node in self.nodes() {
            wait_until("replicas known", LONG_TIMEOUT, async || {
                let nodes: String = node.query(cmd("CLUSTER").arg("NODES")).await;
                if nodes.matches("slave").count() == replicas {
                    Ok(())
                } else {
                    Err(nodes)
                }
            })
            .await;
        }
    }
}

fn node() -> ServerBuilder {
    let mut node = RedisServer::builder().cluster_node();
    if RedisFeature::ReplicaMigrationSetting.exists() {
        node = node.config("cluster-allow-replica-migration", "no");
    }
    node.config("cluster-node-timeout", "1000")
        .config("cluster-require-full-coverage", "no")
        .config("cluster-replica-validity-factor", "0")
        .config("repl-diskless-sync-delay", "0")
}

async fn id(node: &RedisServer) -> String {
    node.query(cmd("CLUSTER").arg("MYID")).await
}
