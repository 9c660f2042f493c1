//! The configuration of the Redis engines.
//!
//! A [`Deployment`] is what a URL describes: one server, a cluster or a quorum. It has a [`RedisConfig`] for each
//! server that the URL names.
//!
//! [`url`] reads the configuration from a URL. [`scrub`] keeps the configured user names out of error messages.

mod scrub;
#[cfg(test)]
mod tests;
mod url;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::time::Duration;

use redis::{ConnectionAddr, ConnectionInfo, ProtocolVersion, RedisConnectionInfo};

use crate::backend::recipes::script::PubSubKind;
use crate::base::name::Prefix;
use crate::base::process::ProcessId;
use crate::connect::url::{Login, is_loopback};
use crate::connect::{ConnectOptions, authority};

/// The servers that a URL names.
#[derive(Clone, Debug)]
pub(crate) enum Deployment {
    /// One server, or a master behind sentinels.
    One(Box<RedisConfig>),
    /// The seeds of a cluster: some of its nodes, from which the client learns the others.
    Cluster(Vec<RedisConfig>),
    /// Several independent masters, of which a majority decides.
    Quorum(QuorumConfig),
}

impl Deployment {
    /// The configuration of each server in the URL; never empty.
    pub(crate) fn nodes(&mut self) -> &mut [RedisConfig] {
        match self {
            Self::One(node) => std::slice::from_mut(node),
            Self::Cluster(nodes) | Self::Quorum(QuorumConfig { nodes, .. }) => nodes,
        }
    }

    /// The prefix that the keeper puts before each name.
    pub(crate) fn prefix(&mut self) -> Prefix {
        self.nodes()[0].prefix.clone()
    }
}

/// The validated nodes of a quorum.
#[derive(Clone, Debug)]
pub(crate) struct QuorumConfig {
    pub(crate) nodes: Vec<RedisConfig>,
    /// The *quarantine*: how long after a node's restart its grants do not count towards a majority.
    ///
    /// A restarted node may have lost locks that are still held, and would grant them again. So the quarantine must
    /// last until their leases have expired. This is the configured minimum. If the keeper requests a longer lease, the
    /// quorum's engine uses that lease instead.
    pub(crate) quarantine: Duration,
}

/// The name of a master and the sentinels that know its address.
#[derive(Clone)]
pub(crate) struct SentinelConfig {
    pub(crate) master: String,
    pub(crate) hosts: Vec<(String, u16)>,
    /// The credentials for the sentinels, which have their own users.
    pub(crate) login: Login,
    /// The master's address, as the sentinels have announced it. It is only for error messages, and only
    /// `RedisConfig::announcing` sets it.
    announced: Option<String>,
}

impl SentinelConfig {
    pub(crate) fn majority(&self) -> usize {
        self.hosts.len() / 2 + 1
    }

    fn description(&self) -> String {
        let hosts: Vec<_> = self.hosts.iter().map(|(host, port)| authority(host, *port)).collect();
        let (hosts, master) = (hosts.join(","), &self.master);
        match &self.announced {
            Some(address) => format!("{address} (the address that the sentinels {hosts} announce for {master})"),
            None => format!("{master} of {hosts}"),
        }
    }
}

/// Which replicas must confirm a grant, a renewal or a similar write. The URL's `replicas` sets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    /// The default: all replicas, except those that are excused while the voters vouch for the master.
    Automatic,
    /// `replicas=N`: this many, and none is ever excused.
    Strict(NonZeroU32),
    /// `replicas=0`, and the default on the nodes of a quorum.
    Off,
}

impl Confirmation {
    /// Interprets the URL's `replicas`, which may be left out.
    pub(crate) fn of(replicas: Option<u32>) -> Self {
        match replicas {
            None => Self::Automatic,
            Some(count) => NonZeroU32::new(count).map_or(Self::Off, Self::Strict),
        }
    }

    /// The N of `replicas=N`, or 0 in the other modes.
    pub(crate) const fn strict_count(self) -> u32 {
        match self {
            Self::Strict(count) => count.get(),
            Self::Automatic | Self::Off => 0,
        }
    }
}

/// The address and settings of one Redis or Valkey server.
#[derive(Clone)]
pub(crate) struct RedisConfig {
    /// The server's address. Behind sentinels it is only a placeholder, because they are asked for the real one.
    ///
    /// The driver's `ConnectionInfo` can also hold a user and a password, but those are taken from `options`.
    pub(super) info: ConnectionInfo,
    pub(crate) database: i64,
    /// The prefix of all names. It is the same for all nodes of a deployment.
    pub(crate) prefix: Prefix,
    sentinels: Option<SentinelConfig>,
    pub(crate) options: ConnectOptions,
    /// The id of the keeper that uses this configuration. It is part of the names of the keeper's connections, and of
    /// the key of its process record.
    pub(crate) process: ProcessId,
    /// A copy of `QuorumConfig::quarantine`. It is `Some` for each node of a quorum, and `None` in other deployments.
    pub(crate) quorum_quarantine: Option<Duration>,
    /// Whether the user has declared that this node of a quorum loses no write in a crash. It then needs no quarantine.
    pub(crate) durable: bool,
    /// Whether the URL is that of a cluster. If it is not, the error for a `MOVED` reply suggests such a URL.
    pub(crate) of_cluster: bool,
    pub(crate) replicas: Confirmation,
    pub(super) pub_sub: PubSubKind,
    /// Whether to send `ASKING` before each request, for a slot that is migrating to this server.
    pub(super) asking: bool,
    /// The address to connect to, in place of a lookup of the host name. TLS still verifies that name.
    pub(super) resolved: Option<SocketAddr>,
}

impl RedisConfig {
    /// Whether the address may be that of a sharding proxy. Sentinels and a cluster report only real servers.
    pub(super) const fn may_be_proxy(&self) -> bool {
        !self.of_cluster && !self.has_sentinels()
    }

    /// Returns the configuration for another server of the same deployment, such as a master that the sentinels name.
    ///
    /// The result has a fixed address and no sentinels. All other settings stay, including those for TLS.
    pub(crate) fn at(&self, new_host: &str, new_port: u16) -> Self {
        let mut address = self.info.addr().clone();
        match &mut address {
            ConnectionAddr::TcpTls { host, port, .. } => (*host, *port) = (new_host.to_owned(), new_port),
            plain => *plain = ConnectionAddr::Tcp(new_host.to_owned(), new_port),
        }

        Self {
            info: self.info.clone().set_addr(address),
            sentinels: None,
            ..self.clone()
        }
    }

    pub(crate) fn resolved_to(&self, address: SocketAddr) -> Self {
        Self {
            resolved: Some(address),
            ..self.clone()
        }
    }

    /// Whether only the URL's own address says which server is the master.
    pub(super) const fn is_plain(&self) -> bool {
        self.may_be_proxy() && !self.is_quorum_node()
    }

    /// The host and port, unless only the driver can open the stream.
    ///
    /// That is so for a Unix socket, and for the certificates in a user's `redis::Client`, which only it can read.
    pub(super) fn own_stream(&self) -> Option<(&str, u16)> {
        let has_certificates = matches!(
            self.info.addr(),
            ConnectionAddr::TcpTls {
                tls_params: Some(_),
                ..
            }
        );
        self.host_and_port().filter(|_| !has_certificates)
    }

    /// The address, if it needs no lookup.
    pub(super) fn literal_address(&self) -> Option<SocketAddr> {
        let (host, port) = self.own_stream()?;
        self.resolved
            .or_else(|| Some(SocketAddr::new(host.parse().ok()?, port)))
    }

    /// The host and port, if the keeper follows that name to a new master.
    pub(crate) fn followed_host_name(&self) -> Option<(&str, u16)> {
        (self.own_stream()).filter(|(host, _)| self.is_plain() && host.parse::<IpAddr>().is_err())
    }

    /// Makes `server()` also name the address of the master, for error messages.
    ///
    /// `master` is the configuration with the address that the sentinels have announced.
    ///
    /// A sentinel may announce an address that this client cannot reach, such as one inside a container network. A
    /// message with only the sentinel's address would send the user to the wrong server.
    pub(super) fn announcing(mut self, master: &Self) -> Self {
        if let Some(sentinels) = &mut self.sentinels {
            sentinels.announced = Some(master.server());
        }
        self
    }

    /// The configuration of a stranger, who has no credentials for the server or its sentinels.
    pub(crate) fn anonymous(&self) -> Self {
        let mut stranger = self.clone();
        stranger.options = self.options.anonymous();
        if let Some(sentinels) = &mut stranger.sentinels {
            sentinels.login = Login::default();
        }
        stranger
    }

    pub(super) fn with_login(&self, login: &Login) -> Self {
        let mut config = self.clone();
        config.options.login = login.clone();
        config
    }

    /// The settings that the driver applies to a new connection: RESP3 and the login.
    ///
    /// The driver must send only `HELLO`. A server that is full or in protected mode sends one error and closes the
    /// connection, and the driver drops that error if it awaits further replies. Our handshake sends the rest.
    pub(super) fn driver_settings(&self) -> RedisConnectionInfo {
        let mut settings = RedisConnectionInfo::default()
            .set_protocol(ProtocolVersion::RESP3)
            .set_skip_set_lib_name();
        if let Some(user) = &self.options.login.user {
            settings = settings.set_username(user);
        }
        if let Some(password) = &self.options.login.password {
            settings = settings.set_password(password);
        }
        settings
    }

    /// Returns host and port, or `None` for a Unix socket.
    pub(crate) fn host_and_port(&self) -> Option<(&str, u16)> {
        match self.info.addr() {
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => Some((host, *port)),
            _ => None,
        }
    }

    /// Whether the server is on this machine. Behind sentinels, whether all the sentinels are.
    pub(crate) fn is_local(&self) -> bool {
        match &self.sentinels {
            Some(sentinels) => sentinels.hosts.iter().all(|(host, _)| is_loopback(host)),
            None => self.host_and_port().is_none_or(|(host, _)| is_loopback(host)),
        }
    }

    pub(crate) const fn is_encrypted(&self) -> bool {
        self.options.tls.is_some()
    }

    pub(crate) const fn is_quorum_node(&self) -> bool {
        self.quorum_quarantine.is_some()
    }

    /// Whether the client must detect restarts of this server, because it is a node of a quorum that can lose data.
    pub(crate) const fn learns_uptime(&self) -> bool {
        self.is_quorum_node() && !self.durable
    }

    pub(crate) const fn has_sentinels(&self) -> bool {
        self.sentinels.is_some()
    }

    pub(super) fn sentinels(&self) -> Option<&SentinelConfig> {
        self.sentinels.as_ref()
    }

    /// Describes the server for messages: its host and port, its socket path, or the master's name and the sentinels.
    pub(crate) fn server(&self) -> String {
        match (&self.sentinels, self.host_and_port()) {
            (Some(sentinels), _) => sentinels.description(),
            (None, Some((host, port))) => authority(host, port),
            (None, None) => self.info.addr().to_string(),
        }
    }
}

impl fmt::Debug for RedisConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisConfig")
            .field("server", &self.server())
            .field("database", &self.database)
            .finish()
    }
}
