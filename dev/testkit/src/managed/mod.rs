//! Stand-ins for managed Redis services: real servers with the restrictions that providers impose.

mod gateway;

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use self::gateway::{Gateway, Quirk};
use crate::programs::find_program;
use crate::skip::is_available;
use crate::{Process, RedisCluster, RedisServer, free_address, wait_until};

/// The commands that one provider or another withholds, although locks need none of them.
pub const WITHHELD_COMMANDS: [&str; 7] = ["MEMORY", "CONFIG", "CLIENT", "INFO", "SCRIPT", "WAIT", "PUBSUB"];

/// How a stand-in differs from a bare server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// One address that refuses a script with keys of different slots: a cluster of one node.
    ChecksSlots,
    /// Two servers behind a proxy that routes each request by the hash tag of its first key, and checks nothing.
    RoutesByFirstKey,
    /// The same, but the proxy hashes the whole key. Most signals then miss their subscribers.
    IgnoresHashTags,
    /// Like `RoutesByFirstKey`, but the second server has only 160 of 16,384 slots.
    SmallShard,
    /// These commands do not exist.
    Renamed(&'static [&'static str]),
    /// The user may not run these commands.
    Forbidden(&'static [&'static str]),
    /// As on Dragonfly, `TIME` replies with integers, and a script must declare its keys or ask for an exception.
    /// It cannot ask for its permissions either.
    Dragonfly,
    /// A proxy reports another `run_id` each time.
    ChangingIds,
    /// As Dragonfly can, `WAIT` replies at once that no replica has confirmed.
    HastyWait,
}

/// The servers of a stand-in. Dropping it stops them.
#[derive(Debug)]
pub struct ManagedRedis {
    url: String,
    servers: Vec<RedisServer>,
    cluster: Option<RedisCluster>,
    _gateway: Option<Gateway>,
}

impl ManagedRedis {
    /// Starts the servers, and returns once they accept writes.
    pub async fn start(restriction: Restriction) -> Self {
        let mut servers = Vec::new();
        let mut cluster = None;
        let mut gateway = None;
        let mut behind_gateway = |count, quirk| {
            servers.extend((0..count).map(|_| RedisServer::start()));
            let upstreams = servers.iter().map(RedisServer::address).collect();
            format!("redis://{}", gateway.insert(Gateway::start(upstreams, quirk)).address)
        };

        let url = match restriction {
            Restriction::ChecksSlots => cluster.insert(RedisCluster::start(1, false).await).master(0).url(),
            Restriction::RoutesByFirstKey => behind_gateway(2, None),
            Restriction::IgnoresHashTags => behind_gateway(2, Some(Quirk::IgnoresHashTags)),
            Restriction::SmallShard => behind_gateway(2, Some(Quirk::SmallShard)),
            Restriction::Dragonfly => behind_gateway(1, Some(Quirk::Dragonfly)),
            Restriction::ChangingIds => behind_gateway(1, Some(Quirk::ChangingIds)),
            Restriction::HastyWait => behind_gateway(1, Some(Quirk::HastyWait)),
            Restriction::Renamed(commands) => {
                let builder = commands.iter().fold(RedisServer::builder(), |builder, command| {
                    builder.config("rename-command", &format!("{command} \"\""))
                });
                servers.push(builder.start());
                servers[0].url()
            }
            Restriction::Forbidden(commands) => {
                let rules = format!("on >secret ~* &* +@all -{}", commands.join(" -"));
                servers.push(RedisServer::builder().user("app", &rules).start());
                format!("redis://app:secret@{}", servers[0].address())
            }
        };

        Self {
            url,
            servers,
            cluster,
            _gateway: gateway,
        }
    }

    /// The one address that the provider gives its customer.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The servers that store the keys.
    pub fn servers(&self) -> impl Iterator<Item = &RedisServer> {
        self.servers
            .iter()
            .chain(self.cluster.iter().flat_map(RedisCluster::nodes))
    }

    /// The keys of all servers.
    pub async fn keys(&self) -> Vec<String> {
        let mut keys = Vec::new();
        for server in self.servers() {
            keys.extend(server.keys().await);
        }
        keys
    }
}

/// Starts twemproxy in front of a server, and returns its process and URL.
///
/// Returns `None` unless it [is available](is_available).
///
/// # Panics
///
/// If it does not start.
pub async fn twemproxy(server: &RedisServer) -> Option<(Process, String)> {
    let program = find_program("nutcracker");
    if !is_available("twemproxy", program.is_some()) {
        return None;
    }
    let program = program?;

    let address = free_address();
    let file = server.folder().join("twemproxy.yml");
    let pool = format!(
        "pool:\n  listen: {address}\n  redis: true\n  servers:\n   - {}:1\n",
        server.address()
    );
    fs::write(&file, pool).expect("a file in the server's folder");

    let file = file.to_string_lossy();
    let statistics = free_address().port().to_string();
    let arguments = ["-c", &file, "-a", "127.0.0.1", "-s", &statistics, "-o", "/dev/null"];
    let process = Process::start(program, arguments).expect("twemproxy starts");

    wait_until("twemproxy", Duration::from_secs(30), async || {
        TcpStream::connect(address).is_ok()
    })
    .await;
    Some((process, format!("redis://{address}")))
}
