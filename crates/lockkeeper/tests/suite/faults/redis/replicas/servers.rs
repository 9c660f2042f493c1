//! Each deployment in which a master has one replica.

use std::net::SocketAddr;
use std::time::Duration;

use lockkeeper_testkit::replicated::{GroupBuilder, MASTER_NAME};
use lockkeeper_testkit::{RedisCluster, RedisServer, ReplicatedGroup, ServerBuilder, wait_until};
use redis::{Client, cmd};

use crate::fixture::LONG_TIMEOUT;

/// The hash tag of all names. Its slot is 3,300, which a cluster of three has on its first master.
pub(crate) const TAG: &str = "{b}";

/// After this silence, the voters take a node for dead. It is longer than [`REPL_TIMEOUT_SECONDS`].
const DOWN_AFTER: Duration = Duration::from_secs(8);

/// After this silence, a master drops its replica. The default of 60 seconds would only make the tests longer.
const REPL_TIMEOUT_SECONDS: &str = "5";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Deployment {
    /// A `redis://` URL of the master.
    Plain,
    /// Three sentinels.
    Sentinel,
    /// So many masters.
    Cluster(usize),
}

/// What a master does with a silent replica.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SilentReplica {
    StaysListed,
    IsDropped,
}

impl SilentReplica {
    fn settings(self) -> [(&'static str, &'static str); 2] {
        let timeout = match self {
            Self::StaysListed => "600",
            Self::IsDropped => REPL_TIMEOUT_SECONDS,
        };
        [("repl-timeout", timeout), ("repl-ping-replica-period", "1")]
    }
}

/// A running deployment. Its methods name the nodes by the roles that they had at the start.
#[derive(Debug)]
pub(crate) enum Servers {
    Group(ReplicatedGroup),
    Cluster(RedisCluster),
}

impl Servers {
    pub(crate) async fn start(deployment: Deployment, silent_replica: SilentReplica) -> Self {
        let settings = silent_replica.settings();
        let group = ReplicatedGroup::builder().replicas(1).down_after(DOWN_AFTER);
        let group = settings
            .iter()
            .fold(group, |group: GroupBuilder, (name, value)| group.config(name, value));
        let configure = |node: ServerBuilder| {
            let node = node.config("cluster-node-timeout", &DOWN_AFTER.as_millis().to_string());
            settings
                .iter()
                .fold(node, |node, (name, value)| node.config(name, value))
        };

        match deployment {
            Deployment::Plain => Self::Group(group.sentinels(0).start().await),
            Deployment::Sentinel => Self::Group(group.start().await),
            Deployment::Cluster(masters) => {
                let cluster = RedisCluster::start_with(masters, true, configure).await;
                assert_eq!(cluster.first_master_of(cluster.slot(TAG).await), 0);
                wait_for_confirmation(cluster.master(0)).await;
                Self::Cluster(cluster)
            }
        }
    }

    pub(crate) fn url(&self) -> String {
        match self {
            Self::Group(group) if group.sentinels().is_empty() => self.master().url(),
            Self::Group(group) => group.url(),
            Self::Cluster(cluster) => cluster.url(),
        }
    }

    /// The master of the names with [`TAG`].
    pub(crate) fn master(&self) -> &RedisServer {
        match self {
            Self::Group(group) => &group.nodes()[0],
            Self::Cluster(cluster) => cluster.master(0),
        }
    }

    pub(crate) fn replica(&self) -> &RedisServer {
        match self {
            Self::Group(group) => &group.nodes()[1],
            Self::Cluster(cluster) => cluster.replica(0),
        }
    }

    pub(crate) fn sentinels(&self) -> &[RedisServer] {
        match self {
            Self::Group(group) => group.sentinels(),
            Self::Cluster(_) => &[],
        }
    }

    /// All nodes and sentinels.
    pub(crate) fn all(&self) -> Vec<&RedisServer> {
        match self {
            Self::Group(group) => group.nodes().iter().chain(group.sentinels()).collect(),
            Self::Cluster(cluster) => cluster.nodes().collect(),
        }
    }
}

pub(crate) fn url_of_sentinels<'a>(sentinels: impl IntoIterator<Item = &'a RedisServer>) -> String {
    let addresses = sentinels.into_iter().map(RedisServer::address);
    let hosts: Vec<_> = addresses.map(|address: SocketAddr| address.to_string()).collect();
    format!("redis+sentinel://{}/{MASTER_NAME}", hosts.join(","))
}

/// Waits until a replica confirms a write of this master.
pub(crate) async fn wait_for_confirmation(master: &RedisServer) {
    let mut pipeline = redis::pipe();
    pipeline.cmd("SET").arg(format!("{TAG}:written")).arg("").ignore();
    pipeline.cmd("WAIT").arg(1).arg(100);

    wait_until("a replica that confirms", LONG_TIMEOUT, async || {
        pipeline.query_async(&mut master.connection().await).await == Ok((1,))
    })
    .await;
}

/// Waits until a node's `INFO replication` contains `text`. It asks through the unix socket, which no partition cuts.
pub(crate) async fn wait_for_replication_info(node: &RedisServer, text: &str) {
    let client = Client::open(node.unix_url()).unwrap();
    let ask = async || -> redis::RedisResult<String> {
        let mut connection = client.get_multiplexed_async_connection().await?;
        cmd("INFO").arg("replication").query_async(&mut connection).await
    };

    // A split vote delays a failover by twice its timeout.
    wait_until(text, 2 * LONG_TIMEOUT, async || match ask().await {
        Ok(info) if info.contains(text) => Ok(()),
        other => Err(other),
    })
    .await;
}
