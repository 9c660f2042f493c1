//! The configuration of the Redis engine: address, credentials and time limits.
//!
//! - `url` and `parameters` parse a URL and its query string.
//! - `sentinel` lists the sentinels of a master, and `quorum` the nodes of a quorum.
//! - `security` and `tls` decide which servers the client trusts.
//! - `scrub` removes credentials from error messages.

mod parameters;
mod quorum;
mod scrub;
mod security;
mod sentinel;
mod tls;
mod trial_log;
mod url;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, ConnectionInfo, ProtocolVersion, RedisConnectionInfo};

pub(crate) use self::quorum::QuorumConfig;
pub(super) use self::sentinel::SentinelConfig;
pub(crate) use self::trial_log::TrialLog;
pub(crate) use self::url::Deployment;
use crate::base::process::{Process, ProcessId, label};
use crate::connect::url::{
    DEFAULT_CONNECT_LIMIT, MAX_RESPONSE_LIMIT, check_connect_limit, check_response_limit, unreadable,
};
use crate::connect::{TlsSettings, authority};
use crate::engine::CredentialsSource;
use crate::error::UrlError;

/// The address, credentials and time limits for one Redis or Valkey server.
///
/// ```
/// use lockkeeper::redis::RedisConfig;
/// use std::time::Duration;
///
/// let config = RedisConfig::from_url("redis://:secret@cache.example:6380/2")?
///     .response_limit(Duration::from_millis(500))?;
/// assert_eq!(format!("{config:?}"), "RedisConfig { server: \"cache.example:6380\", database: 2 }");
/// # Ok::<(), lockkeeper::Error>(())
/// ```
#[derive(Clone)]
pub struct RedisConfig {
    pub(super) info: ConnectionInfo,
    sentinels: Option<SentinelConfig>,
    pub(super) client_name: String,
    /// The keeper that uses this configuration.
    pub(crate) process: ProcessId,
    pub(crate) response_limit: Duration,
    pub(super) connect_limit: Duration,
    pub(super) heartbeat: Duration,
    /// Set for a node of a quorum: how long its votes are ignored after a restart.
    pub(super) quorum_quarantine: Option<Duration>,
    pub(super) durable: bool,
    /// Whether the user configured the server as a node of a cluster.
    pub(super) of_cluster: bool,
    pub(super) replicas: u32,
    pub(super) replica_limit: Duration,
    /// The longest lease in use, if grants are suspended after the server lost its data.
    pub(crate) quarantine: Option<Duration>,
    /// Overrides the password in `info`.
    pub(crate) credentials: Option<Arc<CredentialsSource>>,
    require_auth: bool,
    pub(super) preloaded_scripts: bool,
    /// Set exactly when the connections are encrypted.
    pub(super) tls: Option<TlsSettings>,
    /// Whether to use sharded pub/sub (`SPUBLISH`, `SSUBSCRIBE`).
    pub(super) sharded: bool,
    /// Whether to send `ASKING` before each request, for a slot that is migrating to this server.
    pub(super) asking: bool,
    /// How many uncontended steps of mutexes must be in flight on a connection before further ones are batched.
    pub(super) batch_threshold: usize,
    /// Set if the keeper runs the trials of a diagnosis.
    pub(super) trial: Option<Arc<TrialLog>>,
}

impl RedisConfig {
    /// Configures a master that is found through Redis Sentinel.
    ///
    /// Each sentinel is given as `host` or `host:port`. The client connects to the address that a majority of them
    /// reports. User, password and database apply to the master.
    ///
    /// ```
    /// use lockkeeper::redis::RedisConfig;
    ///
    /// let config = RedisConfig::sentinel("the-master", ["one.example", "two.example", "three.example:26380"])?
    ///     .sentinel_login(None, "open sesame");
    /// # let _ = config;
    /// # Ok::<(), lockkeeper::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`UrlError::Unreadable`] if the name or a host is invalid, the list is empty, or a sentinel is listed twice.
    pub fn sentinel<S: AsRef<str>>(master: &str, hosts: impl IntoIterator<Item = S>) -> Result<Self, UrlError> {
        Ok(Self {
            sentinels: Some(SentinelConfig::new(master, hosts)?),
            ..Self::from_driver_url("redis://localhost")?
        })
    }

    /// Copies address, credentials and database from the driver's settings, and replaces the rest.
    pub(crate) fn from_client_info(info: ConnectionInfo) -> Result<Self, UrlError> {
        if let ConnectionAddr::TcpTls { insecure: true, .. } = info.addr() {
            return Err(UrlError::Tls(
                "certificates are always verified: use a client without the insecure option",
            ));
        }
        if info.redis_settings().db() < 0 {
            return Err(unreadable("Invalid database number"));
        }
        let redis = with_protocol(info.redis_settings().clone());
        let tcp = info.tcp_settings().clone().set_nodelay(true);
        let is_encrypted = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
        Ok(Self {
            sentinels: None,
            tls: is_encrypted.then(|| TlsSettings::new("redis")).transpose()?,
            info: info.set_redis_settings(redis).set_tcp_settings(tcp),
            client_name: Process::current().program,
            process: ProcessId::default(),
            response_limit: MAX_RESPONSE_LIMIT,
            connect_limit: DEFAULT_CONNECT_LIMIT,
            heartbeat: Duration::from_secs(1),
            quorum_quarantine: None,
            durable: false,
            of_cluster: false,
            replicas: 0,
            replica_limit: Duration::from_secs(1),
            quarantine: None,
            credentials: None,
            require_auth: false,
            preloaded_scripts: false,
            sharded: false,
            asking: false,
            batch_threshold: 4,
            trial: None,
        })
    }

    /// Sets the password, overriding the URL and an earlier [credentials function](Self::credentials).
    #[must_use]
    pub fn password(mut self, password: &str) -> Self {
        self.credentials = None;
        self.with_login(|login| login.set_password(password))
    }

    /// Sets the user, overriding the URL.
    #[must_use]
    pub fn user(self, user: &str) -> Self {
        self.with_login(|login| login.set_username(user))
    }

    /// Sets the database number, overriding the URL.
    #[must_use]
    pub fn with_database(self, database: u32) -> Self {
        self.with_login(|login| login.set_db(i64::from(database)))
    }

    /// Sets the password, and optionally the user, for the sentinels.
    ///
    /// This has no effect on a configuration without sentinels.
    #[must_use]
    pub fn sentinel_login(mut self, user: Option<&str>, password: &str) -> Self {
        if let Some(sentinels) = &mut self.sentinels {
            sentinels.set_login(user, password);
        }
        self
    }

    /// Sets how long the client waits for one reply.
    ///
    /// The default is 2 seconds, which is also the maximum. The server rejects an acquire request that took longer than
    /// this to arrive.
    ///
    /// # Errors
    /// [`UrlError::Limit`] if it is shorter than a millisecond or longer than 2 seconds.
    pub fn response_limit(mut self, limit: Duration) -> Result<Self, UrlError> {
        self.response_limit = check_response_limit(limit)?;
        Ok(self)
    }

    /// Sets how long one connection attempt may take, including the handshake.
    ///
    /// The default is 2 seconds. A [credentials function](Self::credentials) gets the same time before that.
    ///
    /// # Errors
    /// [`UrlError::Limit`] if it is zero.
    pub fn connect_limit(mut self, limit: Duration) -> Result<Self, UrlError> {
        self.connect_limit = check_connect_limit(limit)?;
        Ok(self)
    }

    /// Sets how often the client pings its pub/sub connection while callers wait.
    ///
    /// The reply must arrive within the same period. The default is 1 second.
    ///
    /// # Errors
    /// [`UrlError::Limit`] if it is shorter than 10 milliseconds.
    pub fn heartbeat(mut self, period: Duration) -> Result<Self, UrlError> {
        if period < Duration::from_millis(10) {
            return Err(UrlError::Limit("the heartbeat must be at least 10 milliseconds"));
        }
        self.heartbeat = period;
        Ok(self)
    }

    /// Declares that the server loses no write in a crash.
    ///
    /// This requires `appendonly yes` with `appendfsync always`. A durable node of a quorum counts again immediately
    /// after a restart. The setting has no effect outside a quorum.
    #[must_use]
    pub const fn durable(mut self, durable: bool) -> Self {
        self.durable = durable;
        self
    }

    /// Marks the server as a node of a quorum.
    pub(crate) const fn into_quorum_node(mut self, quarantine: Duration) -> Self {
        self.quorum_quarantine = Some(quarantine);
        // The quorum engine enforces the quarantine itself, by the uptime of each node.
        self.quarantine = None;
        self
    }

    /// Whether remote hand-off is possible, which requires that the server alone decides on a grant.
    pub(crate) const fn hands_off(&self) -> bool {
        self.replicas == 0 && self.quarantine.is_none() && self.quorum_quarantine.is_none()
    }

    /// Sets how many replicas must confirm each grant and renewal.
    ///
    /// The default is none. See [`KeeperBuilder::replicas`](crate::KeeperBuilder::replicas).
    #[must_use]
    pub fn replicas(mut self, count: u32) -> Self {
        self.replicas = count;
        self
    }

    /// Sets how long to wait for replicas to confirm.
    ///
    /// The default is 1 second. The wait never exceeds the response limit.
    ///
    /// # Errors
    /// [`UrlError::Limit`] if it is shorter than a millisecond.
    pub fn replica_limit(mut self, limit: Duration) -> Result<Self, UrlError> {
        if limit < Duration::from_millis(1) {
            return Err(UrlError::Limit("the limit for replicas must be at least 1 millisecond"));
        }
        self.replica_limit = limit;
        Ok(self)
    }

    /// Suspends grants for `longest_lease` after a data loss or a failover.
    ///
    /// This is off by default. See [`KeeperBuilder::quarantine`](crate::KeeperBuilder::quarantine).
    ///
    /// # Errors
    /// [`UrlError::Limit`] if it is shorter than a millisecond.
    pub fn quarantine(mut self, longest_lease: Duration) -> Result<Self, UrlError> {
        if longest_lease < Duration::from_millis(1) {
            return Err(UrlError::Limit("a quarantine must be at least 1 millisecond"));
        }
        self.quarantine = Some(longest_lease);
        Ok(self)
    }

    /// Sets the [program name](crate::Process::program) that other clients see for this holder.
    ///
    /// The default is the file name of the executable. The name also starts each connection name in `CLIENT LIST`. It
    /// is cut to 128 characters. Spaces, control characters and non-ASCII characters become `_`.
    #[must_use]
    pub fn client_name(mut self, name: &str) -> Self {
        self.client_name = label(name);
        self
    }

    /// Makes the connections report to `log`. A trial has its own names, so it needs no quarantine and must start none.
    pub(crate) fn prepare_for_trial(&mut self, log: &Arc<TrialLog>) {
        self.trial = Some(Arc::clone(log));
        self.quarantine = None;
        self.heartbeat = Duration::from_secs(1);
    }

    /// Returns the configuration for another server of the same deployment.
    pub(super) fn at(&self, host: &str, port: u16) -> Self {
        let mut config = self.clone();
        config.sentinels = None;
        config.info = with_host(config.info, host, port);
        config
    }

    /// Changes user, password or database.
    pub(super) fn with_login(mut self, change: impl FnOnce(RedisConnectionInfo) -> RedisConnectionInfo) -> Self {
        let login = change(self.info.redis_settings().clone());
        self.info = self.info.set_redis_settings(login);
        self
    }

    /// Returns host and port, or `None` for a Unix socket.
    pub(super) fn host_and_port(&self) -> Option<(&str, u16)> {
        match self.info.addr() {
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => Some((host, *port)),
            _ => None,
        }
    }

    /// Whether the client must detect restarts of this server.
    pub(super) const fn learns_uptime(&self) -> bool {
        self.quorum_quarantine.is_some() && !self.durable
    }

    pub(crate) const fn has_sentinels(&self) -> bool {
        self.sentinels.is_some()
    }

    pub(super) fn sentinels(&self) -> Option<&SentinelConfig> {
        self.sentinels.as_ref()
    }

    /// The address for messages: host and port, socket path, or master name and sentinels.
    pub(crate) fn server(&self) -> String {
        match (&self.sentinels, self.host_and_port()) {
            (Some(sentinels), _) => sentinels.to_string(),
            (None, Some((host, port))) => authority(host, port),
            (None, None) => self.info.addr().to_string(),
        }
    }

    pub(crate) fn database(&self) -> i64 {
        self.info.redis_settings().db()
    }
}

impl fmt::Debug for RedisConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisConfig")
            .field("server", &self.server())
            .field("database", &self.database())
            .finish()
    }
}

/// Selects RESP3 and sets the library name that `CLIENT LIST` shows.
fn with_protocol(login: RedisConnectionInfo) -> RedisConnectionInfo {
    let login = login.set_protocol(ProtocolVersion::RESP3);
    login.set_lib_name("lockkeeper", env!("CARGO_PKG_VERSION"))
}

/// Replaces host and port, and keeps the TLS settings.
fn with_host(info: ConnectionInfo, new_host: &str, new_port: u16) -> ConnectionInfo {
    let mut address = info.addr().clone();
    match &mut address {
        ConnectionAddr::TcpTls { host, port, .. } => (*host, *port) = (new_host.to_owned(), new_port),
        plain => *plain = ConnectionAddr::Tcp(new_host.to_owned(), new_port),
    }
    info.set_addr(address)
}

#[cfg(test)]
mod tests;

#[cfg(test)]
impl RedisConfig {
    /// Batches steps even on an idle connection.
    pub(crate) fn batching_eagerly(mut self) -> Self {
        self.batch_threshold = 0;
        self
    }
}
