//! A pool of server deployments that the conformance cases reuse.

use std::env;
use std::ops::Deref;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use lockkeeper_testkit::managed::WITHHELD_COMMANDS;
use lockkeeper_testkit::{
    Authority, Ensemble, Identity, ManagedRedis, RedisCluster, RedisServer, ReplicatedGroup, Restriction, Store,
    independent_masters,
};
use redis::{Value, cmd};

use super::capability::Capability;
use crate::security::tls_parameters;

/// The arrangement of the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topology {
    /// One server, over TCP.
    Single,
    /// One server, over its unix socket.
    Unix,
    /// One server, over TLS.
    Tls,
    /// A master found through sentinels.
    Sentinel,
    /// Sentinels, plus a replica that must confirm each grant.
    Replicas,
    /// Three masters that share the slots.
    Cluster,
    /// A cluster over TLS.
    TlsCluster,
    /// Three independent masters. Supports only the mutex and the multi mutex.
    Quorum,
    /// A stand-in for rented Redis.
    Managed(Restriction),
    /// One etcd server.
    Etcd,
    /// Three etcd members.
    EtcdThree,
    /// One ZooKeeper server.
    ZooKeeper,
    /// Three ZooKeeper members.
    ZooKeeperThree,
}

impl Topology {
    pub(crate) const CHECKS_SLOTS: Self = Self::Managed(Restriction::ChecksSlots);
    pub(crate) const SHARDING_PROXY: Self = Self::Managed(Restriction::RoutesByFirstKey);
    pub(crate) const RENAMED: Self = Self::Managed(Restriction::Renamed(&WITHHELD_COMMANDS));
    pub(crate) const FORBIDDEN: Self = Self::Managed(Restriction::Forbidden(&WITHHELD_COMMANDS));
    pub(crate) const DRAGONFLY: Self = Self::Managed(Restriction::Dragonfly);

    /// The topology in `LOCKKEEPER_TOPOLOGY`. Default: a single server.
    pub(crate) fn chosen() -> Self {
        match env::var("LOCKKEEPER_TOPOLOGY").as_deref() {
            Err(_) | Ok("" | "single") => Self::Single,
            Ok("unix") => Self::Unix,
            Ok("tls") => Self::Tls,
            Ok("sentinel") => Self::Sentinel,
            Ok("replicas") => Self::Replicas,
            Ok("cluster") => Self::Cluster,
            Ok("tls-cluster") => Self::TlsCluster,
            Ok("quorum") => Self::Quorum,
            Ok("checks-slots") => Self::CHECKS_SLOTS,
            Ok("sharding-proxy") => Self::SHARDING_PROXY,
            Ok("renamed") => Self::RENAMED,
            Ok("forbidden") => Self::FORBIDDEN,
            Ok("dragonfly") => Self::DRAGONFLY,
            Ok("etcd") => Self::Etcd,
            Ok("etcd-3") => Self::EtcdThree,
            Ok("zookeeper") => Self::ZooKeeper,
            Ok("zookeeper-3") => Self::ZooKeeperThree,
            Ok(other) => panic!("LOCKKEEPER_TOPOLOGY is {other}, which is none: see deployment.rs"),
        }
    }

    /// What a keeper refuses on this topology.
    pub(crate) fn lacks(self) -> &'static [Capability] {
        use Capability::{CountingSemaphore, FencedMutex, OtherObjects, PlainLayout};
        match self {
            Self::Quorum => &[FencedMutex, CountingSemaphore, OtherObjects],
            Self::Etcd | Self::EtcdThree | Self::ZooKeeper | Self::ZooKeeperThree => {
                &[PlainLayout, FencedMutex, CountingSemaphore]
            }
            _ => &[],
        }
    }

    /// Whether the installed server supports this topology. Prints a notice if not.
    pub(crate) fn is_possible(self) -> bool {
        let needs_tls = matches!(self, Self::Tls | Self::TlsCluster);
        !needs_tls || RedisServer::builder().can_speak_tls()
    }
}

/// Running servers and their URL.
pub(crate) struct Deployment {
    topology: Topology,
    servers: Servers,
    url: String,
    /// The files that the URL names.
    _files: Option<(Authority, Identity)>,
}

enum Servers {
    One(Box<RedisServer>),
    Group(Box<ReplicatedGroup>),
    Cluster(RedisCluster),
    Masters(Vec<RedisServer>),
    Managed(ManagedRedis),
    /// etcd or ZooKeeper, on which each case has a path of its own.
    Shared,
}

impl Deployment {
    async fn start(topology: Topology) -> Self {
        // The session must not limit the longest lease of a case.
        let shared = |ensemble: &Ensemble| {
            (
                Servers::Shared,
                format!("{}?session-timeout=2m", ensemble.fresh_url()),
                None,
            )
        };
        let (servers, url, files) = match topology {
            Topology::Single | Topology::Unix => {
                let server = RedisServer::start();
                let url = if topology == Topology::Unix {
                    server.unix_url()
                } else {
                    server.url()
                };
                (Servers::One(Box::new(server)), url, None)
            }
            Topology::Tls => {
                let (authority, node, client) = certificates();
                let server = RedisServer::builder().tls(&node, &authority).start();
                let parameters = tls_parameters(&authority, &client);
                let url = format!("rediss://{}?{parameters}", server.tls_address());
                (Servers::One(Box::new(server)), url, Some((authority, client)))
            }
            Topology::Sentinel | Topology::Replicas => {
                // No case needs a failover, and a slow machine must not cause one.
                let group = ReplicatedGroup::builder()
                    .replicas(1)
                    .down_after(Duration::from_secs(60));
                let group = group.start().await;
                let url = match topology {
                    Topology::Replicas => format!("{}?replicas=1", group.url()),
                    _ => group.url(),
                };
                (Servers::Group(Box::new(group)), url, None)
            }
            Topology::Cluster => {
                let cluster = RedisCluster::start(3, false).await;
                let url = cluster.url();
                (Servers::Cluster(cluster), url, None)
            }
            Topology::TlsCluster => {
                let (authority, node, client) = certificates();
                let cluster = RedisCluster::start_with(3, false, |server| server.tls_cluster(&node, &authority)).await;
                let parameters = tls_parameters(&authority, &client);
                let url = format!("{}?{parameters}", cluster.tls_url("127.0.0.1"));
                (Servers::Cluster(cluster), url, Some((authority, client)))
            }
            Topology::Quorum => {
                let (masters, url) = independent_masters(3);
                (Servers::Masters(masters), url, None)
            }
            Topology::Managed(restriction) => {
                let redis = ManagedRedis::start(restriction).await;
                let url = redis.url().to_owned();
                (Servers::Managed(redis), url, None)
            }
            Topology::Etcd => shared(Ensemble::shared(Store::Etcd).await),
            Topology::EtcdThree => shared(Ensemble::shared_three(Store::Etcd).await),
            Topology::ZooKeeper => shared(Ensemble::shared(Store::ZooKeeper).await),
            Topology::ZooKeeperThree => shared(Ensemble::shared_three(Store::ZooKeeper).await),
        };
        Self {
            topology,
            servers,
            url,
            _files: files,
        }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn lacks(&self) -> &'static [Capability] {
        self.topology.lacks()
    }

    pub(crate) fn is_quorum(&self) -> bool {
        self.topology == Topology::Quorum
    }

    pub(crate) fn is_etcd(&self) -> bool {
        matches!(self.topology, Topology::Etcd | Topology::EtcdThree)
    }

    pub(crate) fn has_sessions(&self) -> bool {
        matches!(self.servers, Servers::Shared)
    }

    fn starts_quickly(&self) -> bool {
        matches!(self.topology, Topology::Single | Topology::Managed(_)) && self.topology != Topology::CHECKS_SLOTS
    }

    fn masters(&self) -> Vec<&RedisServer> {
        match &self.servers {
            Servers::One(server) => vec![server],
            Servers::Group(group) => vec![&group.nodes()[0]],
            Servers::Cluster(cluster) => cluster.nodes().collect(),
            Servers::Masters(masters) => masters.iter().collect(),
            Servers::Managed(redis) => redis.servers().collect(),
            Servers::Shared => Vec::new(),
        }
    }

    /// Resets the servers. Disconnects clients first, so that no request of an earlier case runs afterwards.
    async fn clear(&self) {
        for master in self.masters() {
            for kind in ["normal", "pubsub"] {
                let mut cut = cmd("CLIENT");
                cut.arg("KILL").arg("TYPE").arg(kind).arg("SKIPME").arg("yes");
                let _: Value = master.query(&cut).await;
            }
            let _: Value = master.query(&cmd("FLUSHALL")).await;
        }
    }
}

/// An authority, the certificate of the servers, and that of their clients.
fn certificates() -> (Authority, Identity, Identity) {
    let authority = Authority::new();
    let (node, client) = (authority.issue(&["127.0.0.1"]), authority.issue(&["a client"]));
    (authority, node, client)
}

/// Idle deployments. They run until the process exits.
static FREE: Mutex<Vec<Deployment>> = Mutex::new(Vec::new());

/// A deployment checked out of the pool for one case.
pub(crate) struct Checkout(Option<Deployment>);

impl Checkout {
    pub(crate) async fn of(topology: Topology) -> Self {
        let found = {
            let mut free = FREE.lock().unwrap_or_else(PoisonError::into_inner);
            let position = free.iter().position(|one| one.topology == topology);
            position.map(|position| free.swap_remove(position))
        };
        Self(Some(match found {
            Some(deployment) => {
                deployment.clear().await;
                deployment
            }
            None => Deployment::start(topology).await,
        }))
    }
}

impl Deref for Checkout {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        self.0.as_ref().expect("checked out until it is dropped")
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        // Do not pool single servers, which start quickly, shared ones, or servers that a failed case may have broken.
        let deployment = self
            .0
            .take()
            .filter(|one| !one.starts_quickly() && !one.has_sessions() && !thread::panicking());
        if let Some(deployment) = deployment {
            FREE.lock().unwrap_or_else(PoisonError::into_inner).push(deployment);
        }
    }
}
