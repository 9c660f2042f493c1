//! Starts the servers of a deployment, and measures the load that the clients put on them.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::ValueEnum;
use lockkeeper_testkit::ensemble::etcd_version;
use lockkeeper_testkit::{
    Ensemble, PgBouncer, PostgresServer, RedisCluster, RedisServer, ReplicatedGroup, ServerBuilder, Store,
    independent_masters,
};

use crate::figure::{Figure, Figures};
use crate::postgres::{POOLED, TABLES};
use crate::usage::{processor_time, processor_time_with_children};

const INSTALLER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/stores");

/// The default of Sentinel. A master that gets no core for a second must not be replaced.
const DEFAULT_DOWN_AFTER: Duration = Duration::from_secs(30);

/// The round trip to the master of [`Deployment::DistantSentinel`].
const MASTER_DELAY: Duration = Duration::from_millis(1);

/// A store and the arrangement of its servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Deployment {
    /// One Redis server.
    Redis,
    /// A Redis cluster of three masters.
    Cluster,
    /// One address that refuses a script with keys of different slots, as rented Redis often does.
    ChecksSlots,
    /// A Redis master with one replica, which confirms each lock.
    Replicated,
    /// A Redis master with one replica and three sentinels. The URL has no parameters.
    Sentinel,
    /// The same, with the master a round trip of 1 ms from the clients and from its replica.
    #[value(name = "sentinel-1ms")]
    DistantSentinel,
    /// Three independent Redis masters, for Redlock.
    Quorum,
    /// One PostgreSQL server.
    Postgres,
    /// The same behind PgBouncer in transaction mode.
    #[value(name = "pgbouncer")]
    PgBouncer,
    /// One PostgreSQL server whose flushes take 5 ms longer.
    PostgresSlow,
    /// One etcd server.
    Etcd,
    /// Three etcd members.
    #[value(name = "etcd-3")]
    EtcdThree,
    /// One ZooKeeper server.
    #[value(name = "zookeeper")]
    ZooKeeper,
    /// Three ZooKeeper members.
    #[value(name = "zookeeper-3")]
    ZooKeeperThree,
}

impl Deployment {
    pub(crate) const fn is_zookeeper(self) -> bool {
        matches!(self, Self::ZooKeeper | Self::ZooKeeperThree)
    }
}

/// The running servers of a deployment.
#[derive(Debug)]
pub(crate) enum Server {
    Redis(RedisServer),
    Cluster(RedisCluster),
    Replicated(ReplicatedGroup),
    Sentinel(ReplicatedGroup),
    DistantSentinel(ReplicatedGroup),
    /// Independent masters, and their URL.
    Quorum(Vec<RedisServer>, String),
    /// A server that syncs each commit to the disk, and the pooler that all clients use.
    Postgres(Box<PostgresServer>, Option<PgBouncer>),
    /// Servers that sync each write to the disk, and the member that all clients use. Of several, that is a follower.
    Ensemble(Ensemble, usize),
}

impl Server {
    pub(crate) async fn start(deployment: Deployment) -> Self {
        install_servers(deployment);

        // The default of Redis. A node that gets no core for a second must not count as failed.
        let configure = |node: ServerBuilder| node.config("cluster-node-timeout", "15000");
        let watched_group = || ReplicatedGroup::builder().replicas(1).down_after(DEFAULT_DOWN_AFTER);
        match deployment {
            Deployment::Redis => Self::Redis(RedisServer::start()),
            Deployment::Cluster => Self::Cluster(RedisCluster::start_with(3, false, configure).await),
            Deployment::ChecksSlots => Self::Cluster(RedisCluster::start(1, false).await),
            Deployment::Replicated => {
                Self::Replicated(ReplicatedGroup::builder().replicas(1).sentinels(0).start().await)
            }
            Deployment::Sentinel => Self::Sentinel(watched_group().start().await),
            Deployment::DistantSentinel => {
                Self::DistantSentinel(watched_group().distant_master(MASTER_DELAY).start().await)
            }
            Deployment::Quorum => {
                let (masters, url) = independent_masters(3);
                Self::Quorum(masters, url)
            }
            Deployment::Postgres | Deployment::PgBouncer | Deployment::PostgresSlow => {
                Self::start_postgres(deployment).await
            }
            Deployment::Etcd => Self::start_ensemble(Store::Etcd, 1).await,
            Deployment::EtcdThree => Self::start_ensemble(Store::Etcd, 3).await,
            Deployment::ZooKeeper => Self::start_ensemble(Store::ZooKeeper, 1).await,
            Deployment::ZooKeeperThree => Self::start_ensemble(Store::ZooKeeper, 3).await,
        }
    }

    async fn start_postgres(deployment: Deployment) -> Self {
        let delay_us = if deployment == Deployment::PostgresSlow {
            5_000
        } else {
            0
        };
        let server = PostgresServer::builder()
            .setting("fsync", "on")
            .setting("shared_buffers", "128MB")
            .setting("max_connections", 500)
            .setting("commit_delay", delay_us)
            .setting("commit_siblings", 0);
        let server = server.start().await;
        server.sql(TABLES).await;

        let pooler = match deployment {
            Deployment::PgBouncer => Some(PgBouncer::start(&server, 20).await),
            _ => None,
        };
        Self::Postgres(Box::new(server), pooler)
    }

    async fn start_ensemble(store: Store, members: usize) -> Self {
        let mut builder = Ensemble::builder(store).members(members).durable();
        if store == Store::ZooKeeper {
            // The server would otherwise delete one contender's empty parents in the turn of another.
            builder = builder.option("-Dznode.container.checkIntervalMs", i32::MAX);
        }
        let ensemble = builder.start().await;
        let member = (ensemble.leader().await + 1) % members;
        Self::Ensemble(ensemble, member)
    }

    /// The store's name and version, and the arrangement of its servers.
    pub(crate) async fn title(&self) -> String {
        if let Self::Postgres(server, pooler) = self {
            let facts = "SELECT split_part(version(), ' ', 2); SHOW commit_delay";
            let facts = server.sql(facts).await;
            let arrangement = match (pooler, &*facts[1]) {
                (Some(_), _) => "through PgBouncer",
                (None, "0") => "one server",
                (None, _) => "slow flushes",
            };
            return format!("PostgreSQL {}, {arrangement}", facts[0]);
        }

        let Self::Ensemble(ensemble, member) = self else {
            let masters = self.masters();
            let arrangement = match (self, masters.len()) {
                (Self::Redis(_), _) => "one server",
                (Self::Replicated(_), _) => "a master with `replicas=1`",
                (Self::Sentinel(_), _) => "Sentinel with one replica",
                (Self::DistantSentinel(_), _) => "Sentinel with one replica, the master 1 ms away",
                (Self::Quorum(..), _) => "Redlock on three nodes",
                (_, 1) => "one address that checks slots",
                _ => "cluster of three masters",
            };
            return format!("{}, {arrangement}", masters[0].version());
        };

        let name = match ensemble.store() {
            Store::Etcd => format!("etcd {}", etcd_version().map(|part| part.to_string()).join(".")),
            Store::ZooKeeper => format!("ZooKeeper {}", field(&ensemble.ask(*member, "srvr").await, "version: ")),
        };
        let is_single = ensemble.addresses().len() == 1;
        format!("{name}, {}", if is_single { "one server" } else { "three members" })
    }

    /// The URL for clients. A cluster redirects its clients, so it takes no `delay`. Nor do the sentinels or a quorum.
    pub(crate) fn url(&self, delay: Option<Duration>) -> String {
        let reach = |address: SocketAddr| delay.map_or(address, |delay| lockkeeper_testkit::delayed(address, delay));
        match (self, &self.masters()[..]) {
            (Self::Ensemble(ensemble, member), _) => ensemble.url_of(&[reach(ensemble.address(*member))]) + "/bench",
            (Self::Postgres(server, None), _) => PostgresServer::url_of(&[reach(server.address())]),
            (Self::Postgres(_, Some(pooler)), _) => PostgresServer::url_of(&[reach(pooler.address())]) + POOLED,
            (Self::Cluster(cluster), [_, _, ..]) => cluster.url(),
            (Self::Sentinel(group) | Self::DistantSentinel(group), _) => group.url(),
            (Self::Quorum(_, url), _) => url.clone(),
            (Self::Replicated(_), masters) => format!("redis://{}?replicas=1", reach(masters[0].address())),
            (_, masters) => format!("redis://{}", reach(masters[0].address())),
        }
    }

    /// The Redis masters, if there are any.
    pub(crate) fn masters(&self) -> Vec<&RedisServer> {
        match self {
            Self::Redis(server) => vec![server],
            Self::Cluster(cluster) => cluster.nodes().collect(),
            Self::Replicated(group) | Self::Sentinel(group) | Self::DistantSentinel(group) => vec![&group.nodes()[0]],
            Self::Quorum(masters, _) => masters.iter().collect(),
            Self::Postgres(..) | Self::Ensemble(..) => Vec::new(),
        }
    }

    /// What the servers have counted since their start, and what they store now.
    pub(crate) async fn totals(&self) -> Figures {
        let (ensemble, member) = match self {
            Self::Redis(_) | Self::Cluster(_) | Self::Replicated(_) | Self::Sentinel(_) | Self::DistantSentinel(_) => {
                return redis_totals(&self.masters(), 1).await;
            }
            Self::Quorum(masters, _) => return redis_totals(&self.masters(), masters.len()).await,
            Self::Postgres(server, _) => {
                let time = processor_time_with_children(server.pid());
                return Figures::from_iter(time.map(|time| (Figure::ServerTime, time)));
            }
            Self::Ensemble(ensemble, member) => (ensemble, member),
        };

        let mut totals = match ensemble.store() {
            Store::Etcd => etcd_totals(ensemble, *member).await,
            Store::ZooKeeper => zookeeper_totals(ensemble, *member).await,
        };
        let times = (0..ensemble.addresses().len()).map(|member| processor_time(ensemble.pid(member)));
        if let Some(time) = times.sum::<Option<f64>>() {
            totals.insert(Figure::ServerTime, time);
        }
        totals
    }

    /// Deletes all keys on Redis, and returns the bytes that they occupied.
    pub(crate) async fn flush(&self) -> Option<f64> {
        let mut total = None;
        for master in self.masters() {
            let mut commands = redis::pipe();
            let mut connection = master.connection().await;
            commands.atomic().cmd("DBSIZE").cmd("INFO").arg("memory");
            commands.cmd("FLUSHALL").arg("SYNC").ignore().cmd("INFO").arg("memory");
            let replies = commands.query_async(&mut connection).await;
            let (keys, before, after): (u64, String, String) = replies.expect("the server answers");

            // The flush also frees a few hundred bytes that belong to no key.
            let bytes = number(&before, "used_memory:") - number(&after, "used_memory:");
            *total.get_or_insert(0.0) += if keys == 0 { 0.0 } else { bytes.max(0.0) };
        }
        total
    }
}

fn install_servers(deployment: Deployment) {
    let option = match deployment {
        Deployment::Redis
        | Deployment::Cluster
        | Deployment::ChecksSlots
        | Deployment::Replicated
        | Deployment::Sentinel
        | Deployment::DistantSentinel
        | Deployment::Quorum => Some("--redis"),
        Deployment::ZooKeeper | Deployment::ZooKeeperThree => Some("--with-java"),
        _ => None,
    };

    // A failure may concern only another store. Otherwise the start of the server reports it.
    let _ = Command::new(INSTALLER).args(option).stdout(Stdio::null()).status();
}

async fn redis_totals(masters: &[&RedisServer], masters_per_lock: usize) -> Figures {
    let mut scripts = 0;
    let mut seconds = 0.0;
    let mut keys = 0.0;
    let mut bytes = 0.0;
    for master in masters {
        let info: String = master.query(&redis::cmd("INFO")).await;
        seconds += number(&info, "used_cpu_sys:") + number(&info, "used_cpu_user:");
        bytes += number(&info, "used_memory:");
        keys += master.query::<f64>(&redis::cmd("DBSIZE")).await;

        for (command, statistics) in master.command_stats().await {
            if command.starts_with("eval") {
                scripts += statistics.calls;
            }
        }
    }
    Figures::from([
        (Figure::ServerTime, seconds * 1e6),
        (Figure::Scripts, scripts as f64 / masters_per_lock as f64),
        (Figure::KeysLeft, keys),
        (Figure::BytesLeft, bytes),
    ])
}

async fn etcd_totals(ensemble: &Ensemble, member: usize) -> Figures {
    let metrics = ensemble.ask(member, "GET /metrics HTTP/1.0\r\n\r\n").await;
    let sum = |name: &str| -> f64 {
        let lines = metrics.lines().filter(|line| line.starts_with(name));
        lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    };
    Figures::from([
        (Figure::Requests, sum("grpc_server_msg_received_total")),
        (Figure::Writes, sum("etcd_server_proposals_committed_total")),
        (Figure::KeysLeft, sum("etcd_debugging_mvcc_keys_total")),
        (Figure::BytesLeft, sum("etcd_mvcc_db_total_size_in_use_in_bytes")),
    ])
}

async fn zookeeper_totals(ensemble: &Ensemble, member: usize) -> Figures {
    let status = ensemble.ask(member, "srvr").await + &ensemble.ask(member, "mntr").await;
    // The lower half of a transaction's id counts the transactions since the last election.
    let id = u64::from_str_radix(field(&status, "Zxid: 0x"), 16).expect("a transaction id");
    Figures::from([
        (Figure::Requests, number(&status, "Received: ")),
        (Figure::Writes, (id % (1 << 32)) as f64),
        (Figure::KeysLeft, number(&status, "Node count: ")),
        (Figure::BytesLeft, number(&status, "zk_approximate_data_size\t")),
    ])
}

/// The text after `label`, up to the next dash or the end of the line.
fn field<'a>(text: &'a str, label: &str) -> &'a str {
    let (_, rest) = text
        .split_once(label)
        .unwrap_or_else(|| panic!("no {label:?} in {text:?}"));
    rest.split(['-', '\r', '\n']).next().unwrap_or_default()
}

fn number(text: &str, label: &str) -> f64 {
    field(text, label).parse().expect("the field is a number")
}
