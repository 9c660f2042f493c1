//! Which server to use, and how long to wait for it.
//!
//! - `url`: what URLs say
//! - `scrub`: texts without secrets

mod quorum;
mod scrub;
mod url;

use std::fmt;
use std::time::Duration;

use redis::io::tcp::{TcpSettings, socket2::TcpKeepalive};
use redis::{ConnectionAddr, ConnectionInfo, ProtocolVersion, RedisConnectionInfo};

pub(crate) use self::quorum::QuorumConfig;
pub(crate) use self::url::Deployment;
use self::url::unreadable;
use super::sentinel::SentinelConfig;
#[cfg(feature = "tls")]
use super::tls::Tls;
use crate::error::UrlError;

/// A copy of a request may run on the server for at most this long after it was sent.
const LONGEST_RESPONSE_LIMIT: Duration = Duration::from_secs(2);

/// Which server to use, and how long to wait for it.
///
/// ```
/// use lockkeeper::redis::RedisConfig;
/// use std::time::Duration;
///
/// let config = RedisConfig::from_url("redis://:secret@cache.example:6380/2")?
///     .response_limit(Duration::from_millis(500))?;
/// assert_eq!(format!("{config:?}"), "RedisConfig { server: \"cache.example:6380\", database: 2 }");
/// # Ok::<(), lockkeeper::UrlError>(())
/// ```
#[derive(Clone)]
pub struct RedisConfig {
    info: ConnectionInfo,
    sentinels: Option<SentinelConfig>,
    client_name: String,
    pub(crate) response_limit: Duration,
    pub(super) connect_limit: Duration,
    pub(super) heartbeat: Duration,
    /// If it is one of several independent masters: how long it does not count after a restart.
    pub(super) member: Option<Duration>,
    pub(super) durable: bool,
    /// It was named as a node of a cluster.
    pub(super) of_cluster: bool,
    pub(super) replicas: u32,
    pub(super) replica_limit: Duration,
    /// The longest lease, if grants are held off for it after a loss of data.
    pub(crate) quarantine: Option<Duration>,
    pub(super) allow_anonymous: bool,
    pub(super) preloaded_scripts: bool,
    /// There if the connections are encrypted, and only then.
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Tls>,
    /// Messages stay within their shard.
    pub(super) sharded: bool,
    /// Each request says that it was sent here for a slot that is on its way.
    pub(super) asking: bool,
}

impl RedisConfig {
    /// The master of this name, wherever a majority of these sentinels, each `host` or `host:port`, says that it is. User,
    /// password and database are those of the master.
    ///
    /// ```
    /// use lockkeeper::redis::RedisConfig;
    ///
    /// let config = RedisConfig::sentinel("the-master", ["one.example", "two.example", "three.example:26380"])?
    ///     .sentinel_login(None, "open sesame");
    /// # let _ = config;
    /// # Ok::<(), lockkeeper::UrlError>(())
    /// ```
    ///
    /// # Errors
    /// [`UrlError::Unreadable`] for a name or a host that cannot be one, and for none or the same sentinel twice.
    pub fn sentinel<S: AsRef<str>>(master: &str, hosts: impl IntoIterator<Item = S>) -> Result<Self, UrlError> {
        let sentinels = SentinelConfig::new(master, hosts)?;
        Ok(Self::of_url("redis://localhost")?.behind(sentinels))
    }

    fn behind(mut self, sentinels: SentinelConfig) -> Self {
        self.sentinels = Some(sentinels);
        self
    }

    /// Takes address, user, password and database from a client of the `redis` crate; its other settings are replaced
    /// by Lockkeeper's own.
    pub(crate) fn from_client_info(info: ConnectionInfo) -> Result<Self, UrlError> {
        if let ConnectionAddr::TcpTls { insecure: true, .. } = info.addr() {
            return Err(UrlError::Tls(
                "certificates are always verified: the client must not be an insecure one",
            ));
        }
        if !cfg!(feature = "tls") && matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
            return Err(UrlError::WithoutTls);
        }
        if info.redis_settings().db() < 0 {
            return Err(unreadable("Invalid database number"));
        }
        let redis = info
            .redis_settings()
            .clone()
            .set_protocol(ProtocolVersion::RESP3)
            .set_lib_name("lockkeeper", env!("CARGO_PKG_VERSION"));
        Ok(Self {
            sentinels: None,
            #[cfg(feature = "tls")]
            tls: matches!(info.addr(), ConnectionAddr::TcpTls { .. }).then(Tls::default),
            info: info.set_redis_settings(redis).set_tcp_settings(tcp_settings()),
            client_name: "lockkeeper".to_owned(),
            response_limit: LONGEST_RESPONSE_LIMIT,
            connect_limit: Duration::from_secs(2),
            heartbeat: Duration::from_secs(1),
            member: None,
            durable: false,
            of_cluster: false,
            replicas: 0,
            replica_limit: Duration::from_secs(1),
            quarantine: None,
            allow_anonymous: false,
            preloaded_scripts: false,
            sharded: false,
            asking: false,
        })
    }

    /// The password, instead of the URL's.
    #[must_use]
    pub fn password(mut self, password: &str) -> Self {
        let redis = self.info.redis_settings().clone().set_password(password);
        self.info = self.info.set_redis_settings(redis);
        self
    }

    /// The user, instead of the URL's.
    #[must_use]
    pub fn user(mut self, user: &str) -> Self {
        let redis = self.info.redis_settings().clone().set_username(user);
        self.info = self.info.set_redis_settings(redis);
        self
    }

    /// The database with this number, instead of the URL's.
    #[must_use]
    pub fn with_database(mut self, database: u32) -> Self {
        let redis = self.info.redis_settings().clone().set_db(i64::from(database));
        self.info = self.info.set_redis_settings(redis);
        self
    }

    /// The password of the sentinels, and their user if they have one by name. Without sentinels it does nothing.
    #[must_use]
    pub fn sentinel_login(mut self, user: Option<&str>, password: &str) -> Self {
        if let Some(sentinels) = &mut self.sentinels {
            sentinels.login(user, password);
        }
        self
    }

    /// How long to wait for one answer: 2 seconds unless set, which is also the longest. An acquire that arrives at the
    /// server later than this after it was sent is refused there.
    ///
    /// # Errors
    /// [`UrlError::Limit`] if it is shorter than a millisecond or longer than 2 seconds.
    pub fn response_limit(mut self, limit: Duration) -> Result<Self, UrlError> {
        if limit < Duration::from_millis(1) || limit > LONGEST_RESPONSE_LIMIT {
            return Err(UrlError::Limit(
                "the response limit must be between 1 millisecond and 2 seconds",
            ));
        }
        self.response_limit = limit;
        Ok(self)
    }

    /// How long one attempt to connect may take, the handshake included: 2 seconds unless set.
    ///
    /// # Errors
    /// [`UrlError::Limit`] if it is zero.
    pub fn connect_limit(mut self, limit: Duration) -> Result<Self, UrlError> {
        if limit.is_zero() {
            return Err(UrlError::Limit("the connect limit must not be zero"));
        }
        self.connect_limit = limit;
        Ok(self)
    }

    /// How often the connection for signals is probed while somebody waits, and how long its answer may take: 1 second
    /// unless set.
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

    /// Whether this server keeps every write through a crash (`appendonly yes` with `appendfsync always`): then, as one of
    /// several independent masters, it counts again right after a restart. Elsewhere it changes nothing.
    #[must_use]
    pub const fn durable(mut self, durable: bool) -> Self {
        self.durable = durable;
        self
    }

    /// The same as one of several independent masters.
    pub(in crate::engine) const fn into_member(mut self, quarantine: Duration) -> Self {
        self.member = Some(quarantine);
        // A quorum has its own.
        self.quarantine = None;
        self
    }

    /// Whether the server alone decides who is granted something, so that it can also pass it on.
    pub(in crate::engine) const fn hands_off(&self) -> bool {
        self.replicas == 0 && self.quarantine.is_none() && self.member.is_none()
    }

    /// How many replicas must confirm a grant, and each of its renewals, for it to count: none unless set. See
    /// [`KeeperBuilder::replicas`](crate::KeeperBuilder::replicas).
    #[must_use]
    pub fn replicas(mut self, count: u32) -> Self {
        self.replicas = count;
        self
    }

    /// How long to wait for the replicas: 1 second unless set, and never longer than for the answer itself.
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

    /// Holds new grants off for the longest lease after the server lost its data or was replaced: off unless set. See
    /// [`KeeperBuilder::quarantine`](crate::KeeperBuilder::quarantine).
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

    /// The name under which the server lists the connections: `lockkeeper` unless set. Spaces and control characters
    /// are replaced, since the server takes none.
    #[must_use]
    pub fn client_name(mut self, name: &str) -> Self {
        self.client_name = name
            .chars()
            .map(|character| if character.is_ascii_graphic() { character } else { '_' })
            .collect();
        self
    }

    /// The same for another server of the same deployment.
    pub(super) fn at(&self, host: &str, port: u16) -> Self {
        let mut config = self.clone();
        config.sentinels = None;
        let address = match config.info.addr() {
            ConnectionAddr::TcpTls {
                insecure, tls_params, ..
            } => ConnectionAddr::TcpTls {
                host: host.to_owned(),
                port,
                insecure: *insecure,
                tls_params: tls_params.clone(),
            },
            _ => ConnectionAddr::Tcp(host.to_owned(), port),
        };
        config.info = config.info.set_addr(address);
        config
    }

    /// The same with another user, password and database.
    pub(super) fn speaking_as(mut self, redis: RedisConnectionInfo) -> Self {
        self.info = self.info.set_redis_settings(redis);
        self
    }

    /// Host and port, if it is reached by the network.
    pub(super) fn host_and_port(&self) -> Option<(&str, u16)> {
        match self.info.addr() {
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => Some((host, *port)),
            _ => None,
        }
    }

    /// Whether it matters that it restarted.
    pub(super) const fn learns_uptime(&self) -> bool {
        self.member.is_some() && !self.durable
    }

    pub(in crate::engine) const fn has_sentinels(&self) -> bool {
        self.sentinels.is_some()
    }

    /// User and password.
    #[cfg(test)]
    pub(in crate::engine) fn login(&self) -> (Option<String>, Option<String>) {
        let settings = self.info.redis_settings();
        let text = |part: Option<&str>| part.map(str::to_owned);
        (text(settings.username()), text(settings.password()))
    }

    pub(super) fn name_on_server(&self) -> &str {
        &self.client_name
    }

    pub(super) fn connection_info(&self) -> &ConnectionInfo {
        &self.info
    }

    pub(super) fn sentinels(&self) -> Option<&SentinelConfig> {
        self.sentinels.as_ref()
    }

    /// Host and port, the path of the socket, or the master's name with its sentinels.
    pub(crate) fn server(&self) -> String {
        match &self.sentinels {
            Some(sentinels) => sentinels.described(),
            None => match self.host_and_port() {
                Some((host, port)) if host.contains(':') => format!("[{host}]:{port}"),
                _ => self.info.addr().to_string(),
            },
        }
    }

    /// The path of the socket, if it is one.
    #[cfg(test)]
    fn socket(&self) -> Option<&std::path::PathBuf> {
        match self.info.addr() {
            ConnectionAddr::Unix(path) => Some(path),
            _ => None,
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

/// The driver's defaults leave a silent peer undetected for minutes and small requests waiting for company.
fn tcp_settings() -> TcpSettings {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(1))
        .with_interval(Duration::from_secs(1));
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "macos", target_os = "ios"))]
    let keepalive = keepalive.with_retries(3);
    let settings = TcpSettings::default().set_nodelay(true).set_keepalive(keepalive);
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let settings = settings.set_user_timeout(Duration::from_secs(4));
    settings
}

#[cfg(test)]
mod tests;
