//! Builds the Redis configuration from a URL.
//!
//! `connect/url.rs` splits a URL into scheme, login, hosts, path and parameters, in the same way for all stores. This
//! module interprets those parts for Redis. The scheme selects the deployment: one server, a Unix socket, Sentinel, a
//! cluster or a quorum. Settings that do not fit that deployment are rejected.

use std::net::IpAddr;
use std::time::Duration;

use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo};

use super::{Confirmation, Deployment, QuorumConfig, RedisConfig, SentinelConfig};
use crate::backend::recipes::script::PubSubKind;
use crate::base::name::Prefix;
use crate::base::process::ProcessId;
use crate::connect::url::{Login, ServerUrl, UrlParameters, decode, invalid, quorum_urls, unknown_scheme};
use crate::connect::{ConnectOptions, TlsSettings};
use crate::error::Error;

/// The URL parameters that Redis has in addition to those of all stores. Keep them in the order of the guide.
pub(super) const PARAMETERS: [&str; 6] = ["prefix", "replicas", "quarantine", "durable", "sentinel-login", "db"];

const DEFAULT_PORT: u16 = 6379;

const DEFAULT_SENTINEL_PORT: u16 = 26379;

/// Slightly longer than the default lease, so that the locks which a restarted node has forgotten expire first.
const DEFAULT_QUORUM_QUARANTINE: Duration = Duration::from_secs(32);

impl Deployment {
    /// Parses the URL of any deployment.
    ///
    /// A quorum has two forms: `quorum://a,b,c`, and `quorum:redis://a redis://b redis://c` with a whole URL for each
    /// node.
    pub(crate) fn from_url(url: &str) -> Result<Self, Error> {
        let Some(urls) = quorum_urls(url) else {
            return Self::from_parts(ServerUrl::parse(url, &PARAMETERS)?)?.without_quorum_settings();
        };
        let nodes = urls.split_whitespace().map(RedisConfig::from_url);
        quorum(nodes.collect::<Result<_, _>>()?)
    }

    fn from_parts(url: ServerUrl<'_>) -> Result<Self, Error> {
        let scheme = url.scheme.clone();

        // A scheme is `protocol+form`, as in `rediss+cluster`, where the form names the deployment. A scheme without
        // `+` gets the form "one server", except that `unix` and `quorum` are short for `redis+unix` and
        // `redis+quorum`.
        let (protocol, form) = match &*scheme {
            "unix" | "quorum" => ("redis", &*scheme),
            _ => scheme.split_once('+').unwrap_or((&scheme, "one server")),
        };
        let is_encrypted = match (protocol, form) {
            ("redis" | "valkey", "one server" | "sentinel" | "cluster" | "quorum" | "unix") => false,
            ("rediss" | "valkeys", "one server" | "sentinel" | "cluster" | "quorum") => true,
            _ => return Err(unknown_scheme(&scheme)),
        };

        for (parameter, its_form) in [("sentinel-login", "sentinel"), ("db", "unix")] {
            if form != its_form && url.parameters.get(parameter).is_some() {
                return Err(invalid(format!("{parameter} needs a redis+{its_form}:// URL")));
            }
        }

        let has_several_logins = form == "sentinel" && url.clone().split_by_login().len() > 1;
        if has_several_logins || (matches!(form, "one server" | "sentinel") && url.is_list_of_urls()) {
            return Err(invalid(
                "a list of sentinels has one scheme and one login, as in \
                 redis+sentinel://:PASSWORD@host1:26379,host2:26379/master-name; the sentinels' own login goes into \
                 ?sentinel-login=:PASSWORD",
            ));
        }

        let one = match form {
            "cluster" => return cluster(each_host(url, is_encrypted)?),
            "quorum" => return quorum(each_host(url, is_encrypted)?),
            "sentinel" => behind_sentinels(&url, is_encrypted)?,
            "unix" => socket(&url)?,
            _ => <[_; 1]>::try_from(each_host(url, is_encrypted)?)
                .map(|[one]| one)
                .map_err(|_| invalid("several hosts need redis+cluster://, redis+sentinel:// or quorum://"))?,
        };
        Ok(Self::One(Box::new(one)))
    }

    /// Builds the configuration from a user's `redis::Client`, with its address, certificates, credentials and
    /// database. Lockkeeper's own settings come from `parameters`, a query string such as `replicas=1`.
    #[cfg(feature = "redis-1")]
    pub(crate) fn from_client(client: &redis::Client, parameters: &str) -> Result<Self, Error> {
        let info = client.get_connection_info();
        let settings = info.redis_settings();
        let is_encrypted = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
        if let ConnectionAddr::TcpTls { insecure: true, .. } = info.addr() {
            return Err(invalid(
                "certificates are always verified: use a client without the insecure option",
            ));
        }

        let login = Login {
            user: settings.username().map(str::to_owned),
            password: settings.password().map(str::to_owned),
        };

        let known = ["prefix", "replicas", "quarantine"];
        let parameters = UrlParameters::parse(parameters, &known, &[], crate::connect::url::QueryText::Parameters)?;
        let is_tls_setting = |name: &&str| name.starts_with("tls-") && parameters.get(name).is_some();
        if let ConnectionAddr::TcpTls {
            tls_params: Some(_), ..
        } = info.addr()
            && crate::connect::url::COMMON_PARAMETERS.iter().any(is_tls_setting)
        {
            return Err(invalid(
                "the client has its own certificates, so TLS parameters would have no effect",
            ));
        }

        let tls = TlsSettings::read(&parameters, "redis", is_encrypted)?;
        let options = ConnectOptions::new(login, &parameters, tls)?;
        let config = RedisConfig::new(info.clone(), &settings.db().to_string(), options, &parameters)?;
        Self::One(Box::new(config)).without_quorum_settings()
    }

    /// Rejects `quarantine=` and `durable=true` outside a quorum. Ignoring them would leave the user without a
    /// protection that they expect.
    fn without_quorum_settings(mut self) -> Result<Self, Error> {
        if matches!(self, Self::Quorum(_)) {
            return Ok(self);
        }

        let stray = if self.nodes().iter().any(RedisConfig::is_quorum_node) {
            "quarantine"
        } else if self.nodes().iter().any(|node| node.durable) {
            "durable"
        } else {
            return Ok(self);
        };

        Err(invalid(format!(
            "{stray} is only for a quorum; to keep locks across a restart and a failover, follow \"Requiring \
             replicas\" or, for one server, \"Turning on the append-only file\" in the guide's Maintenance chapter"
        )))
    }
}

impl RedisConfig {
    /// Parses the URL of one server, or of a master behind sentinels.
    pub(crate) fn from_url(url: &str) -> Result<Self, Error> {
        match Deployment::from_parts(ServerUrl::parse(url, &PARAMETERS)?)? {
            Deployment::One(config) => Ok(*config),
            _ => Err(invalid("each URL of a quorum must name one server")),
        }
    }

    fn at_address(
        address: ConnectionAddr,
        database: &str,
        url: &ServerUrl<'_>,
        is_encrypted: bool,
    ) -> Result<Self, Error> {
        let tls = TlsSettings::read(&url.parameters, "redis", is_encrypted)?;
        let options = ConnectOptions::new(url.login()?, &url.parameters, tls)?;
        let info = address.into_connection_info().map_err(invalid)?;
        Self::new(info, database, options, &url.parameters)
    }

    fn new(
        info: ConnectionInfo,
        database: &str,
        options: ConnectOptions,
        parameters: &UrlParameters,
    ) -> Result<Self, Error> {
        let database: u32 = match database.trim_matches('/') {
            "" => 0,
            number => number.parse().map_err(|_| invalid("the database must be a number"))?,
        };

        let tcp = info.tcp_settings().clone().set_nodelay(true);
        Ok(Self {
            info: info.set_tcp_settings(tcp),
            database: database.into(),
            prefix: Prefix::new(parameters.get("prefix").unwrap_or_default())?,
            sentinels: None,
            options,
            process: ProcessId::default(),
            quorum_quarantine: parameters.time("quarantine")?,
            durable: parameters.flag("durable")?,
            of_cluster: false,
            replicas: Confirmation::of(parameters.read("replicas", "a number", |count| count.parse().ok())?),
            pub_sub: PubSubKind::Ordinary,
            asking: false,
            resolved: None,
        })
    }
}

/// Reads `user:password@host:port,host:port/database` into one configuration for each host.
fn each_host(url: ServerUrl<'_>, is_encrypted: bool) -> Result<Vec<RedisConfig>, Error> {
    let mut nodes = Vec::new();
    // Each host may have a login of its own, as in `a:one@host1,b:two@host2`.
    for url in url.split_by_login() {
        for (host, port) in url.hosts(DEFAULT_PORT)? {
            if host.parse().is_ok_and(|address: IpAddr| address.is_unspecified()) {
                return Err(invalid(
                    "a server listens on a wildcard address, but a client needs a real one",
                ));
            }

            // The `redis` crate may have been built without TLS. So it gets a plain TCP address even for `rediss://`.
            // Lockkeeper opens and encrypts the stream itself, and gives the crate the finished stream.
            let address = ConnectionAddr::Tcp(host, port);
            nodes.push(RedisConfig::at_address(address, url.path, &url, is_encrypted)?);
        }
    }
    Ok(nodes)
}

/// Reads the URL of a Unix socket: `user:password@/path?db=1`.
fn socket(url: &ServerUrl<'_>) -> Result<RedisConfig, Error> {
    if !cfg!(unix) {
        return Err(invalid("this system has no Unix sockets"));
    }
    if !matches!(url.login_and_hosts().1, "" | "localhost") || url.path.is_empty() {
        return Err(invalid("the form is unix://user:password@/path?db=1"));
    }

    let address = ConnectionAddr::Unix(decode(url.path)?.into());
    let database = url.parameters.get("db").unwrap_or_default();
    let is_encrypted = false;
    RedisConfig::at_address(address, database, url, is_encrypted)
}

/// Reads the URL of a Sentinel deployment: `user:password@host:port,host:port/master-name/database`.
fn behind_sentinels(url: &ServerUrl<'_>, is_encrypted: bool) -> Result<RedisConfig, Error> {
    let hosts = url.hosts(DEFAULT_SENTINEL_PORT)?;
    // The master is chosen by a majority of the sentinels, so a duplicate would have two votes.
    if has_duplicates(&hosts) {
        return Err(invalid("a sentinel is listed twice"));
    }

    let path = url.path.strip_prefix('/').unwrap_or_default();
    let (master, database) = path.split_once('/').unwrap_or((path, ""));
    // Sentinel allows only these characters in a name.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    if master.is_empty() || !master.bytes().all(is_allowed) {
        return Err(invalid(
            "the form is redis+sentinel://host1:26379,host2,host3/master-name/database, where the name has only \
             letters, digits, dots, dashes and underscores",
        ));
    }

    let with_password = |text: &str| Some(Login::parse(text)).filter(|login| login.password.is_some());
    let login = (url.parameters).read("sentinel-login", "USER:PASSWORD or :PASSWORD", with_password)?;

    // This address is never used. The sentinels supply the master's address when the client connects.
    let placeholder = ConnectionAddr::Tcp("localhost".to_owned(), DEFAULT_PORT);
    Ok(RedisConfig {
        sentinels: Some(SentinelConfig {
            announced: None,
            master: master.to_owned(),
            hosts,
            login: login.unwrap_or_default(),
        }),
        ..RedisConfig::at_address(placeholder, database, url, is_encrypted)?
    })
}

fn cluster(mut seeds: Vec<RedisConfig>) -> Result<Deployment, Error> {
    for seed in &mut seeds {
        if seed.database != 0 {
            return Err(invalid("a cluster has one database, number 0"));
        }
        seed.of_cluster = true;
    }
    Ok(Deployment::Cluster(seeds))
}

/// Checks that the nodes can form a quorum, and builds its configuration.
///
/// If each node has its own URL, their quarantines may differ. All nodes then get the longest one, which is the safest.
fn quorum(mut nodes: Vec<RedisConfig>) -> Result<Deployment, Error> {
    if nodes.len() < 3 || nodes.len().is_multiple_of(2) {
        return Err(invalid("a quorum needs an odd number of nodes, at least 3"));
    }
    if nodes.iter().any(RedisConfig::has_sentinels) {
        return Err(invalid(
            "a quorum node cannot use Sentinel: a promoted replica may lack locks that its master granted",
        ));
    }
    let servers: Vec<_> = nodes.iter().map(RedisConfig::server).collect();
    if has_duplicates(&servers) {
        return Err(invalid("a quorum must not name the same node twice"));
    }
    if nodes.iter().any(|node| node.prefix != nodes[0].prefix) {
        return Err(invalid("each URL of a quorum must have the same prefix"));
    }

    let quarantine = nodes.iter().filter_map(|node| node.quorum_quarantine).max();
    let quarantine = quarantine.unwrap_or(DEFAULT_QUORUM_QUARANTINE);
    for node in &mut nodes {
        node.quorum_quarantine = Some(quarantine);
        if node.replicas == Confirmation::Automatic {
            node.replicas = Confirmation::Off;
        }
    }
    Ok(Deployment::Quorum(QuorumConfig { nodes, quarantine }))
}

fn has_duplicates<T: PartialEq>(items: &[T]) -> bool {
    (1..items.len()).any(|index| items[..index].contains(&items[index]))
}
