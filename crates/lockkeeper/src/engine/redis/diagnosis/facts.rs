//! What the server tells of itself, and what can be measured from here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redis::{Cmd, Value, cmd, pipe};
use tokio::time::Instant;

use super::super::config::RedisConfig;
use super::super::connection::Connection;
use super::super::connection::quarantine::Quarantine;
use super::super::replicas::replicas;
use super::super::reply::time_reply;
use super::super::sentinel::SentinelSurvey;
use super::super::server::Server;
use super::probe::{self, Allowed};
use crate::base::name::Name;
use crate::engine::StepError;

/// How many connections are compared with each other.
const CONNECTIONS: usize = 4;
/// How often the server's clock is read, and how far apart.
const READINGS: usize = 10;
const APART: Duration = Duration::from_millis(80);
/// How long one answer may take.
const ANSWER: Duration = Duration::from_secs(2);

/// The settings that are asked for.
const SETTINGS: [&str; 8] = [
    "maxmemory-policy",
    "appendonly",
    "appendfsync",
    "no-appendfsync-on-rewrite",
    "cluster-require-full-coverage",
    "save",
    "min-replicas-to-write",
    "min-replicas-max-lag",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Master,
    Replica,
}

/// One reading of the server's clock, between two of ours. In microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) sent: u64,
    pub(super) received: u64,
    pub(super) server: u64,
    /// This machine's wall clock in the middle.
    pub(super) wall: u64,
}

/// `None` wherever the server did not tell.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub(super) version: String,
    pub(super) number: String,
    pub(super) is_valkey: bool,
    /// Whether `INFO` is allowed.
    pub(super) has_info: bool,
    /// What `CONFIG GET` tells, if it is allowed.
    pub(super) settings: Option<BTreeMap<String, String>>,
    /// How many users there are, if each of them may publish on every channel.
    pub(super) unrestricted_publishers: Option<usize>,
    pub(super) role: Option<Role>,
    pub(super) is_cluster: bool,
    /// What it says of its cluster.
    pub(super) cluster: Option<ClusterState>,
    /// Whether it was named as a node of one.
    pub(super) is_shard: bool,
    pub(super) replicas: Option<u64>,
    pub(super) is_append_only: Option<bool>,
    pub(super) policy: Option<String>,
    pub(super) max_memory: Option<u64>,
    pub(super) used_memory: Option<u64>,
    pub(super) uptime: Option<u64>,
    pub(super) cannot_write: bool,
    /// The different run ids that were met.
    pub(super) run_ids: Vec<String>,
    /// Whether a connection's number changed under it.
    pub(super) is_relayed: bool,
    pub(super) readings: Vec<Reading>,
    /// By how many microseconds the clocks of replicas are ahead of this one's, as far as they can be reached.
    pub(super) replica_clocks: Vec<(String, i64)>,
    pub(super) allowed: Allowed,
    pub(super) is_encrypted: bool,
    pub(super) is_local: bool,
    pub(super) is_preloaded: bool,
    /// How many replicas must confirm a grant.
    pub(super) confirming: u64,
    /// How long nothing is granted after a loss of data or a failover.
    pub(super) quarantine: Option<Duration>,
    /// And for how long nothing is granted now for that reason.
    pub(super) held_off: Option<Duration>,
    /// The answers of its sentinels, if it was found by them.
    pub(super) sentinels: Option<SentinelSurvey>,
    pub(super) member: Option<Member>,
}

/// A cluster, as one of its nodes sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterState {
    pub(super) is_up: bool,
    /// How many nodes have slots.
    pub(super) masters: u64,
}

/// It is one of several independent masters.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    /// How long it does not count after a restart, in seconds.
    pub(super) quarantine: u64,
    /// It is said to keep every write.
    pub(super) is_durable: bool,
}

impl Facts {
    /// The quarantine is not part of the node's configuration: connections that know of one may begin it.
    pub(super) async fn gather(
        server: &Arc<Server>,
        name: &Name,
        quarantine: Option<Duration>,
    ) -> Result<Self, StepError> {
        let connection = Connection::open(server).await?;
        let mut facts = Self {
            is_encrypted: server.config.is_encrypted(),
            is_local: server.config.is_local(),
            is_preloaded: server.config.preloaded_scripts,
            confirming: server.config.replicas.into(),
            quarantine,
            is_shard: server.config.of_cluster,
            member: server.config.member.map(|quarantine| Member {
                quarantine: quarantine.as_secs(),
                is_durable: server.config.durable,
            }),
            ..Self::default()
        };
        facts.read_hello(&connection).await?;
        let info = info(&connection).await;
        facts.has_info = info.is_some();
        facts.read_info(&info.unwrap_or_default());
        facts.settings = settings(&connection).await;
        facts.unrestricted_publishers = unrestricted_publishers(&connection).await;
        if facts.is_cluster {
            facts.cluster = cluster_state(&connection).await;
        }
        if let (Some(longest), Some(run)) = (quarantine, facts.run_ids.first()) {
            facts.held_off = Quarantine::left(&connection, run, longest, until()).await;
        }
        facts.compare_connections(server).await;
        facts.allowed = probe::try_commands(server, name, &facts).await;
        facts.readings = readings(server, &connection).await?;
        for replica in replicas(&connection).await {
            let address = replica.server();
            if let Some(ahead) = clock_of(server, &connection, replica).await {
                facts.replica_clocks.push((address, ahead));
            }
        }
        if let Some(sentinels) = server.config.sentinels() {
            facts.sentinels = SentinelSurvey::of(&server.config, sentinels).await.ok();
        }
        Ok(facts)
    }

    /// Those that are connected, or the sentinels know: one that is away may come back and take over.
    pub(super) fn known_replicas(&self) -> u64 {
        let known = self.sentinels.iter().flat_map(|sentinels| &sentinels.told);
        let known = known.map(|told| told.replicas).max().unwrap_or(0);
        self.replicas.unwrap_or(0).max(known)
    }

    async fn read_hello(&mut self, connection: &Connection) -> Result<(), StepError> {
        let hello = connection.request(&cmd("HELLO"), until()).await;
        let hello = hello?;
        let hello: BTreeMap<String, Value> = redis::from_redis_value(hello).unwrap_or_default();
        let text = |name: &str| {
            let value = hello.get(name).cloned()?;
            redis::from_redis_value::<String>(value).ok()
        };
        let server = text("server").unwrap_or_default();
        self.is_valkey = server == "valkey";
        self.number = text("version").unwrap_or_default();
        self.version = format!("{server} {}", self.number);
        self.is_cluster = text("mode").as_deref() == Some("cluster");
        self.role = match text("role").as_deref() {
            Some("master") => Some(Role::Master),
            Some("replica" | "slave") => Some(Role::Replica),
            _ => None,
        };
        Ok(())
    }

    fn read_info(&mut self, info: &BTreeMap<String, String>) {
        let number = |name: &str| info.get(name)?.parse::<u64>().ok();
        let is = |name: &str, word: &str| info.get(name).is_some_and(|text| text == word);
        // Valkey also tells which Redis it is like, in a field of the same name.
        self.is_valkey |= info.contains_key("valkey_version");
        if let Some(version) = info.get("valkey_version") {
            self.number.clone_from(version);
            self.version = format!("valkey {version}");
        }
        self.is_cluster |= is("cluster_enabled", "1");
        self.replicas = number("connected_slaves");
        self.is_append_only = number("aof_enabled").map(|enabled| enabled == 1);
        self.policy = info.get("maxmemory_policy").cloned();
        self.max_memory = number("maxmemory");
        self.used_memory = number("used_memory");
        self.uptime = number("uptime_in_seconds");
        self.cannot_write = is("rdb_last_bgsave_status", "err") || is("aof_last_write_status", "err");
        self.run_ids.extend(info.get("run_id").cloned());
    }

    /// Something between here and the server may send each connection, or each command, somewhere else.
    async fn compare_connections(&mut self, server: &Arc<Server>) {
        for _ in 1..CONNECTIONS {
            let Ok(connection) = Connection::open(server).await else {
                continue;
            };
            let mut both = pipe();
            both.cmd("CLIENT").arg("ID").cmd("CLIENT").arg("ID");
            if let Ok(ids) = connection.request_all(&both, until()).await
                && let [Value::Int(first), Value::Int(second)] = *ids
            {
                self.is_relayed |= first != second;
            }
            if let Some(run_id) = info(&connection).await.and_then(|mut info| info.remove("run_id"))
                && !self.run_ids.contains(&run_id)
            {
                self.run_ids.push(run_id);
            }
        }
    }
}

fn until() -> Instant {
    Instant::now() + ANSWER
}

async fn info(connection: &Connection) -> Option<BTreeMap<String, String>> {
    fields(connection, &cmd("INFO")).await
}

/// The lines of a reply of the form `name:value`.
async fn fields(connection: &Connection, command: &Cmd) -> Option<BTreeMap<String, String>> {
    let reply = connection.request(command, until()).await.ok()?;
    let text: String = redis::from_redis_value(reply).ok()?;
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    Some(
        fields
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
    )
}

async fn cluster_state(connection: &Connection) -> Option<ClusterState> {
    let told = fields(connection, cmd("CLUSTER").arg("INFO")).await?;
    Some(ClusterState {
        is_up: told.get("cluster_state")? == "ok",
        masters: told.get("cluster_size")?.parse().ok()?,
    })
}

async fn settings(connection: &Connection) -> Option<BTreeMap<String, String>> {
    let mut settings = BTreeMap::new();
    for name in SETTINGS {
        let reply = connection
            .request(cmd("CONFIG").arg("GET").arg(name), until())
            .await
            .ok()?;
        settings.extend(redis::from_redis_value::<BTreeMap<String, String>>(reply).ok()?);
    }
    Some(settings)
}

/// The number of users, if all of them have all channels; `None` if one has not, or if this user may not ask.
async fn unrestricted_publishers(connection: &Connection) -> Option<usize> {
    let reply = connection.request(cmd("ACL").arg("LIST"), until()).await.ok()?;
    let rules: Vec<String> = redis::from_redis_value(reply).ok()?;
    let is_on = |rules: &&String| rules.split(' ').any(|rule| rule == "on");
    let users: Vec<_> = rules.iter().filter(is_on).collect();
    let has_all = |rules: &&String| rules.split(' ').any(|rule| rule == "&*");
    users.iter().all(has_all).then_some(users.len())
}

/// By how many microseconds the clock of another server is ahead of this one's; what the line leaves unsure is not counted.
async fn clock_of(server: &Server, connection: &Connection, other: RedisConfig) -> Option<i64> {
    let other = Arc::new(Server::new(other, Arc::clone(&server.clock)).ok()?);
    let other = Connection::open(&other).await.ok()?;
    let time = async |of: &Connection| -> Option<i64> {
        let reply = of.request(&cmd("TIME"), until()).await.ok()?;
        i64::try_from(time_reply(&reply)?).ok()
    };
    let (before, there, after) = (time(connection).await?, time(&other).await?, time(connection).await?);
    Some((there - after).max(0) + (there - before).min(0))
}

async fn readings(server: &Server, connection: &Connection) -> Result<Vec<Reading>, StepError> {
    let micros = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
    let mut readings = Vec::new();
    for _ in 0..READINGS {
        let sent = server.now().as_nanos() / 1000;
        let reply = connection.request(&cmd("TIME"), until()).await;
        let received = server.now().as_nanos() / 1000;
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, micros);
        let reply = reply?;
        if let Some(server) = time_reply(&reply) {
            readings.push(Reading {
                sent,
                received,
                server,
                wall: wall.saturating_sub((received - sent) / 2),
            });
        }
        tokio::time::sleep(APART).await;
    }
    Ok(readings)
}
