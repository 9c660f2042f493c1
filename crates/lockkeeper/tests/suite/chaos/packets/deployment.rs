//! The servers of each deployment, as their clients see them.

use std::any::Any;
use std::net::SocketAddr;

use lockkeeper::Keeper;
use lockkeeper_testkit::{PgBouncer, PostgresServer, RedisServer, ReplicatedGroup, Store, independent_masters};

use super::add_keepers;
use crate::chaos::driver::Run;
use crate::chaos::job::{HOT, PERMITS, SEMAPHORE};
use crate::chaos::{sentinel, server, session};
use crate::faults::redis::cluster::tolerant_cluster;
use crate::faults::session::members::{quick_to_elect, url_from};
use crate::fixture::LONG_TIMEOUT;

#[derive(Clone, Copy, Debug)]
pub(super) enum Deployment {
    Redis,
    /// One master, whose replica confirms each grant and renewal.
    Replicas,
    Sentinel,
    Cluster,
    Quorum,
    Etcd,
    ZooKeeper,
    Postgres,
    PgBouncer,
}

/// A running deployment.
pub(super) struct Servers {
    pub(super) url: String,
    /// All addresses to which a client may connect.
    pub(super) addresses: Vec<SocketAddr>,
    _running: Box<dyn Any>,
}

impl Servers {
    fn new(url: String, addresses: Vec<SocketAddr>, running: impl Any) -> Self {
        Self {
            url,
            addresses,
            _running: Box::new(running),
        }
    }

    async fn of_ensemble(store: Store) -> Self {
        let ensemble = quick_to_elect(store).await;
        Self::new(url_from(&ensemble, 0, 3), ensemble.addresses(), ensemble)
    }
}

impl Deployment {
    pub(super) async fn start(self) -> Servers {
        match self {
            Self::Redis => {
                // By default, Redis probes an idle connection only after five minutes.
                let server = RedisServer::builder().config("tcp-keepalive", "15").start();
                Servers::new(server.url(), vec![server.address()], server)
            }
            Self::Replicas => {
                let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
                let master = &group.nodes()[0];
                Servers::new(format!("{}?replicas=1", master.url()), vec![master.address()], group)
            }
            Self::Sentinel => {
                let group = ReplicatedGroup::start().await;
                let members = group.nodes().iter().chain(group.sentinels());
                Servers::new(group.url(), members.map(RedisServer::address).collect(), group)
            }
            Self::Cluster => {
                let cluster = tolerant_cluster(3).await;
                let addresses = cluster.nodes().map(RedisServer::address).collect();
                Servers::new(cluster.url(), addresses, cluster)
            }
            Self::Quorum => {
                let (masters, url) = independent_masters(3);
                Servers::new(url, masters.iter().map(RedisServer::address).collect(), masters)
            }
            Self::Etcd => Servers::of_ensemble(Store::Etcd).await,
            Self::ZooKeeper => Servers::of_ensemble(Store::ZooKeeper).await,
            Self::Postgres => {
                let server = PostgresServer::start().await;
                Servers::new(server.url(), vec![server.address()], server)
            }
            Self::PgBouncer => {
                let server = PostgresServer::start().await;
                let pooler = PgBouncer::start(&server, 8).await;
                Servers::new(pooler.url(), vec![pooler.address()], (pooler, server))
            }
        }
    }

    /// Starts the callers of this deployment's other chaos runs.
    pub(super) async fn start_callers(self, url: &str) -> Run {
        let mut run = match self {
            Self::Redis | Self::Replicas | Self::Sentinel | Self::Cluster => {
                let keeper = Keeper::connect(url).await.unwrap();
                keeper.semaphore(SEMAPHORE).set_permits(PERMITS).await.unwrap();
                Run::new(server::jobs(), LONG_TIMEOUT)
            }
            Self::Quorum => sentinel::run_on(&[HOT, "warm"]),
            Self::Etcd | Self::ZooKeeper | Self::Postgres | Self::PgBouncer => Run::new(session::jobs(), LONG_TIMEOUT),
        };

        add_keepers(&mut run, &[url]).await;
        run
    }
}
