//! A master with replicas, and sentinels that watch over them.
//!
//! Each member is a [`RedisServer`] and can be killed, frozen and restarted separately. Indices never change: node 0 is
//! the initial master, whatever its later role.

mod builder;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, FromRedisValue, Value, cmd};

pub use builder::GroupBuilder;

use crate::{Matcher, Proxy, RedisServer, real_time, wait_until};

/// The name by which sentinels know the master.
pub const MASTER_NAME: &str = "the-master";

/// Timeout for a change in the group.
///
/// A failover takes two seconds, but a failed one is retried only after twice the failover timeout.
const LONG_TIMEOUT: Duration = Duration::from_secs(90);

/// Timeout for one query to one server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A master, its replicas and their sentinels. Dropping it kills them all.
///
/// ```no_run
/// # async fn example() {
/// let group = lockkeeper_testkit::ReplicatedGroup::start().await;
/// group.nodes()[0].kill();
/// let promoted = group.wait_for_master_other_than(0).await;
/// assert_ne!(promoted, 0);
/// # }
/// ```
#[derive(Debug)]
pub struct ReplicatedGroup {
    nodes: Vec<RedisServer>,
    sentinels: Vec<RedisServer>,
    links: Vec<Proxy>,
}

impl ReplicatedGroup {
    /// Starts a master with two replicas and three sentinels.
    ///
    /// # Panics
    ///
    /// If a server does not start, or the group does not form.
    pub async fn start() -> Self {
        Self::builder().start().await
    }

    /// Options for a group to start.
    pub fn builder() -> GroupBuilder {
        GroupBuilder::new()
    }

    /// The servers with the data; the first one began as their master.
    #[must_use]
    pub fn nodes(&self) -> &[RedisServer] {
        &self.nodes
    }

    /// The sentinels.
    #[must_use]
    pub fn sentinels(&self) -> &[RedisServer] {
        &self.sentinels
    }

    /// Address for clients: `redis+sentinel://127.0.0.1:port,127.0.0.1:port/name`, without any password.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis+sentinel://{}/{MASTER_NAME}", self.hosts(RedisServer::address))
    }

    /// The same for [TLS](GroupBuilder::tls): `rediss+sentinel://127.0.0.1:port,127.0.0.1:port/name`.
    #[must_use]
    pub fn tls_url(&self) -> String {
        format!(
            "rediss+sentinel://{}/{MASTER_NAME}",
            self.hosts(RedisServer::tls_address)
        )
    }

    fn hosts(&self, address: impl Fn(&RedisServer) -> SocketAddr) -> String {
        let hosts: Vec<String> = self.sentinels.iter().map(|one| address(one).to_string()).collect();
        hosts.join(",")
    }

    /// Silently drops all traffic between a replica and the initial master.
    ///
    /// `replica` is an index into [`nodes`](Self::nodes).
    ///
    /// # Panics
    ///
    /// If the links are not [proxied](GroupBuilder::proxied_links).
    pub fn cut_link(&self, replica: usize) {
        self.link(replica).on(Matcher::any()).black_hole();
    }

    /// Restores a replication link and waits until the replica is up to date.
    ///
    /// # Panics
    ///
    /// As [`cut_link`](Self::cut_link), and if the replica does not come back.
    pub async fn restore_link(&self, replica: usize) {
        let link = self.link(replica);
        link.clear();
        link.reset_all();
        self.wait_for_replica(replica).await;
        self.wait_until_all_confirm(0).await;
    }

    /// Waits until all live replicas acknowledge writes of the master `node`.
    ///
    /// A replica that has just synchronised may not acknowledge yet.
    async fn wait_until_all_confirm(&self, node: usize) {
        let replicas = self.nodes.iter().filter(|one| one.is_running()).count() - 1;
        let mut pipeline = redis::pipe();
        // `PUBLISH` is replicated like a write, but stores nothing.
        pipeline.cmd("PUBLISH").arg("lockkeeper-testkit").arg("").ignore();
        pipeline.cmd("WAIT").arg(replicas).arg(50);

        wait_until("replicas that confirm", LONG_TIMEOUT, async || {
            let mut connection = connection(&self.nodes[node]).await.ok_or(0_usize)?;
            let (confirmed,): (usize,) = pipeline.query_async(&mut connection).await.map_err(|_| 0_usize)?;
            if confirmed >= replicas { Ok(()) } else { Err(confirmed) }
        })
        .await;
    }

    /// Queries a node, or returns `None` if it does not answer.
    ///
    /// That can happen to a healthy node, because sentinels disconnect its clients when they reconfigure it.
    pub async fn ask<T: FromRedisValue>(&self, node: usize, command: &Cmd) -> Option<T> {
        try_query(&self.nodes[node], command).await
    }

    fn link(&self, replica: usize) -> &Proxy {
        let index = replica.checked_sub(1).and_then(|index| self.links.get(index));
        index.expect("a replica whose link is proxied")
    }

    /// Waits until a node has the data of its master.
    ///
    /// # Panics
    ///
    /// If that does not happen.
    pub async fn wait_for_replica(&self, node: usize) {
        let node = &self.nodes[node];
        wait_until("a replica with its data", LONG_TIMEOUT, async || {
            try_query(node, cmd("INFO").arg("replication"))
                .await
                .is_some_and(|text: String| text.contains("master_link_status:up"))
        })
        .await;
    }

    /// The nodes that report the master role. Frozen and dead nodes are skipped.
    pub async fn masters_by_role(&self) -> Vec<usize> {
        let mut masters = Vec::new();
        for (index, node) in self.nodes.iter().enumerate() {
            if role(node).await.as_deref() == Some("master") {
                masters.push(index);
            }
        }
        masters
    }

    /// The node that all living sentinels name, if they agree.
    pub async fn named_master(&self) -> Option<usize> {
        let mut named = None;
        for sentinel in self.sentinels.iter().filter(|one| one.is_running()) {
            let command = named_master_command();
            // Skip frozen sentinels.
            let Some((_, port)) = try_query::<(String, u16)>(sentinel, &command).await else {
                continue;
            };

            let index = self
                .nodes
                .iter()
                .position(|node| node.address_for_peers().port() == port)?;
            if named.is_some_and(|before| before != index) {
                return None;
            }
            named = Some(index);
        }
        named
    }

    /// Waits for a master other than `node` and returns its index.
    ///
    /// All live sentinels and the new master itself must agree.
    ///
    /// # Panics
    ///
    /// If that does not happen.
    pub async fn wait_for_master_other_than(&self, node: usize) -> usize {
        wait_until("another master", LONG_TIMEOUT, async || {
            match self.named_master().await {
                Some(named) if named != node && role(&self.nodes[named]).await.as_deref() == Some("master") => {
                    Ok(named)
                }
                named => Err(named),
            }
        })
        .await
    }

    /// Forces a failover through one sentinel, waits for it, and returns the new master.
    ///
    /// # Panics
    ///
    /// If no new master appears.
    pub async fn fail_over(&self) -> usize {
        let before = wait_until("a master", LONG_TIMEOUT, async || {
            self.named_master().await.ok_or("no agreement")
        })
        .await;

        let sentinel = self.sentinels.iter().find(|one| one.is_running());
        let sentinel = sentinel.expect("a living sentinel");
        wait_until("the beginning of a failover", LONG_TIMEOUT, async || {
            let mut connection = sentinel.connection().await;
            let mut command = cmd("SENTINEL");
            command.arg("FAILOVER").arg(MASTER_NAME);
            let started: redis::RedisResult<()> = command.query_async(&mut connection).await;
            started.map_err(|error| error.to_string())
        })
        .await;

        self.wait_for_master_other_than(before).await
    }

    /// Waits until every live node except the master is a synchronised replica that acknowledges writes.
    ///
    /// # Panics
    ///
    /// If that does not happen.
    pub async fn wait_until_replicating(&self) {
        let master = wait_until("replication to every live node", LONG_TIMEOUT, async || {
            let named = self.named_master().await.ok_or("no agreement".to_owned())?;
            for (index, node) in self.nodes.iter().enumerate() {
                if !node.is_running() {
                    continue;
                }

                let info: Option<String> = try_query(node, cmd("INFO").arg("replication")).await;
                let info = info.ok_or_else(|| format!("node {index} does not answer"))?;
                let port = format!("master_port:{}", self.nodes[named].address_for_peers().port());
                let is_up = if index == named {
                    info.contains("role:master")
                } else {
                    info.contains("master_link_status:up") && info.contains(&port)
                };
                if !is_up {
                    return Err(format!("node {index}: {info}"));
                }
            }
            Ok(named)
        })
        .await;

        self.wait_until_all_confirm(master).await;
    }

    async fn wait_until_formed(&self) {
        for replica in 1..self.nodes.len() {
            self.wait_for_replica(replica).await;
        }
        self.wait_until_all_confirm(0).await;

        // Speed up discovery. By default sentinels find each other every two seconds, and replicas every ten.
        for sentinel in &self.sentinels {
            set_periods(sentinel, &[("INFO-PERIOD", 100), ("PUBLISH-PERIOD", 100)]).await;
        }
        for sentinel in &self.sentinels {
            wait_until("sentinels that know of each other", LONG_TIMEOUT, async || {
                self.is_informed(sentinel).await
            })
            .await;
        }

        // From now on, use a quarter of the default periods. TILT mode after a stall lasts two seconds instead of
        // thirty.
        for sentinel in &self.sentinels {
            let periods = [("INFO-PERIOD", 2_500), ("PUBLISH-PERIOD", 500), ("TILT-PERIOD", 2_000)];
            set_periods(sentinel, &periods).await;
        }
    }

    async fn is_informed(&self, sentinel: &RedisServer) -> Result<(), String> {
        let master: BTreeMap<String, String> = of_master(sentinel, "MASTER").await.ok_or("no answer")?;
        let replicas: Vec<BTreeMap<String, String>> = of_master(sentinel, "REPLICAS").await.ok_or("no answer")?;

        let others = (self.sentinels.len() - 1).to_string();
        let is_well = |replica: &BTreeMap<String, String>| {
            replica.get("master-link-status").is_some_and(|status| status == "ok")
                && replica.get("flags").is_some_and(|flags| flags == "slave")
        };
        let complete = replicas.len() == self.nodes.len() - 1
            && replicas.iter().all(is_well)
            && master.get("num-other-sentinels") == Some(&others)
            && master.get("flags").is_some_and(|flags| flags == "master");
        if complete {
            Ok(())
        } else {
            Err(format!("{master:?} {replicas:?}"))
        }
    }
}

fn named_master_command() -> Cmd {
    let mut command = cmd("SENTINEL");
    command.arg("GET-MASTER-ADDR-BY-NAME").arg(MASTER_NAME);
    command
}

/// Queries a server that may be frozen or dead.
async fn try_query<T: FromRedisValue>(server: &RedisServer, command: &Cmd) -> Option<T> {
    if !server.is_running() {
        return None;
    }
    let asking = async {
        let mut connection = connection(server).await?;
        command.query_async(&mut connection).await.ok()
    };
    real_time::timeout(QUERY_TIMEOUT, asking).await.ok().flatten()
}

async fn connection(server: &RedisServer) -> Option<MultiplexedConnection> {
    let client = redis::Client::open(server.url()).ok()?;
    client.get_multiplexed_async_connection().await.ok()
}

async fn role(server: &RedisServer) -> Option<String> {
    let reply: Vec<Value> = try_query(server, &cmd("ROLE")).await?;
    redis::from_redis_value(reply.into_iter().next()?).ok()
}

async fn of_master<T: FromRedisValue>(sentinel: &RedisServer, what: &str) -> Option<T> {
    try_query(sentinel, cmd("SENTINEL").arg(what).arg(MASTER_NAME)).await
}

/// Sets how often a sentinel asks each healthy node for `INFO`. Versions before Redis 7 stay at ten seconds.
pub async fn set_info_period(sentinel: &RedisServer, period: Duration) {
    let milliseconds = period.as_millis().try_into().unwrap_or(u64::MAX);
    set_periods(sentinel, &[("INFO-PERIOD", milliseconds)]).await;
}

/// Sets a sentinel's timer periods. Versions before Redis 7 refuse this and stay slower.
async fn set_periods(sentinel: &RedisServer, periods: &[(&str, u64)]) {
    let mut command = cmd("SENTINEL");
    command.arg("DEBUG");
    for (name, milliseconds) in periods {
        command.arg(name).arg(milliseconds);
    }
    let _: Option<Value> = try_query(sentinel, &command).await;
}
