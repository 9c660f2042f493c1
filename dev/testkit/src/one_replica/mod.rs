//! Each deployment in which a master has one replica, and the ways in which a replica can be missing.

mod absence;

use std::net::SocketAddr;
use std::time::Duration;

use redis::{Client, cmd};

pub use self::absence::Absence;
use crate::replicated::{GroupBuilder, MASTER_NAME};
use crate::{RedisCluster, RedisServer, ReplicatedGroup, ServerBuilder, wait_until};

/// The timeout for a synchronization or an election.
const LONG_TIMEOUT: Duration = Duration::from_mins(1);

/// The hash tag of all names. Its slot is 3,300, which a cluster of three has on its first master.
pub const TAG: &str = "{b}";

/// After this silence, the voters take a node for dead. It is longer than [`REPL_TIMEOUT_SECONDS`].
const DOWN_AFTER: Duration = Duration::from_secs(8);

/// After this silence, a master drops its replica. The default of 60 seconds would only make the tests longer.
const REPL_TIMEOUT_SECONDS: &str = "5";

/// How clients find the master, and who decides on a failover.
#[derive(Clone, Copy, Debug)]
pub enum Deployment {
    /// A `redis://` URL of the master.
    Plain,
    /// Three sentinels.
    Sentinel,
    /// So many masters.
    Cluster(usize),
}

/// What a master does with a silent replica.
#[derive(Clone, Copy, Debug)]
pub enum SilentReplica {
    /// The master lists it for longer than any test runs.
    StaysListed,
    /// The master closes its link after five seconds.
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
pub enum Servers {
    /// One master, with or without sentinels.
    Group(ReplicatedGroup),
    /// A cluster.
    Cluster(RedisCluster),
}

impl Servers {
    /// Starts the servers, and returns when the replica confirms writes.
    ///
    /// # Panics
    ///
    /// If a server does not start, or the deployment does not form.
    pub async fn start(deployment: Deployment, silent_replica: SilentReplica) -> Self {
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

    /// The address for clients.
    #[must_use]
    pub fn url(&self) -> String {
        match self {
            Self::Group(group) if group.sentinels().is_empty() => self.master().url(),
            Self::Group(group) => group.url(),
            Self::Cluster(cluster) => cluster.url(),
        }
    }

    /// The master of the names with [`TAG`].
    #[must_use]
    pub fn master(&self) -> &RedisServer {
        match self {
            Self::Group(group) => &group.nodes()[0],
            Self::Cluster(cluster) => cluster.master(0),
        }
    }

    /// The replica of that master.
    #[must_use]
    pub fn replica(&self) -> &RedisServer {
        match self {
            Self::Group(group) => &group.nodes()[1],
            Self::Cluster(cluster) => cluster.replica(0),
        }
    }

    /// The sentinels, if there are any.
    #[must_use]
    pub fn sentinels(&self) -> &[RedisServer] {
        match self {
            Self::Group(group) => group.sentinels(),
            Self::Cluster(_) => &[],
        }
    }

    /// All nodes and sentinels.
    #[must_use]
    pub fn all(&self) -> Vec<&RedisServer> {
        match self {
            Self::Group(group) => group.nodes().iter().chain(group.sentinels()).collect(),
            Self::Cluster(cluster) => cluster.nodes().collect(),
        }
    }
}

/// An address for clients that lists only these sentinels.
pub fn url_of_sentinels<'a>(sentinels: impl IntoIterator<Item = &'a RedisServer>) -> String {
    let addresses = sentinels.into_iter().map(RedisServer::address);
    let hosts: Vec<_> = addresses.map(|address: SocketAddr| address.to_string()).collect();
    format!("redis+sentinel://{}/{MASTER_NAME}", hosts.join(","))
}

/// Waits until a replica confirms a write of this master.
///
/// # Panics
///
/// If that does not happen.
pub async fn wait_for_confirmation(master: &RedisServer) {
    let mut pipeline = redis::pipe();
    pipeline.cmd("SET").arg(format!("{TAG}:written")).arg("").ignore();
    pipeline.cmd("WAIT").arg(1).arg(100);

    wait_until("a replica that confirms", LONG_TIMEOUT, async || {
        pipeline.query_async(&mut master.connection().await).await == Ok((1,))
    })
    .await;
}

/// Waits until a node's `INFO replication` contains `text`. It asks through the unix socket, which no partition cuts.
///
/// # Panics
///
/// If that does not happen.
pub async fn wait_for_replication_info(node: &RedisServer, text: &str) {
    let client = Client::open(node.unix_url()).expect("the server's address is valid");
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
