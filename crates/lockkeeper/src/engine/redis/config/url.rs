use redis::IntoConnectionInfo;

use super::super::parameters::Parameters;
use super::super::sentinel::SentinelConfig;
use super::{QuorumConfig, RedisConfig};
use crate::error::UrlError;

impl RedisConfig {
    /// Reads `redis://user:password@host:port/database`, `unix:///path?db=1&user=..&pass=..` (`redis+unix` is the
    /// same), or `redis+sentinel://user:password@host1:26379,host2,host3/master-name/database`. Everything but hosts and the
    /// master's name is optional; user and password, those of the master, are percent-decoded. `rediss` is `redis` over TLS, by
    /// the cargo feature `tls`.
    ///
    /// Behind a `?` there can be, joined by `&`:
    ///
    /// | parameter | meaning |
    /// |---|---|
    /// | `response-limit=TIME` | how long to wait for [one answer](Self::response_limit): 2 seconds unless given, and at most |
    /// | `connect-limit=TIME` | how long [one attempt to connect](Self::connect_limit) may take: 2 seconds unless given |
    /// | `heartbeat=TIME` | how often the connection for signals is [probed](Self::heartbeat): every second unless given |
    /// | `client-name=NAME` | the [name](Self::client_name) under which the server lists the connections |
    /// | `replicas=N` | how many replicas must [confirm](crate::KeeperBuilder::replicas) a grant |
    /// | `replica-limit=TIME` | how long to [wait for the replicas](Self::replica_limit): a second unless given |
    /// | `quarantine=TIME` | the longest lease, for which grants are [held off](Self::quarantine) after a loss of data |
    /// | `durable=true` | as one of several independent masters, it [keeps every write](Self::durable) |
    /// | `sentinel_user=NAME`, `sentinel_password=PASSWORD` | the credentials for the sentinels |
    /// | `tls-ca=FILE` | whom to trust, instead of the system's authorities |
    /// | `tls-cert=FILE`, `tls-key=FILE` | the certificate that is shown to the server, and its key |
    /// | `tls-server-name=NAME` | the name in the server's certificate, if it is not the host |
    /// | `allow-anonymous=true` | a server on another machine may be used [without credentials](Self::allow_anonymous) |
    /// | `scripts=preloaded` | scripts are [loaded by an administrator](Self::preloaded_scripts) |
    ///
    /// A `TIME` is a number with its unit, as in `250ms`, `2s`, `5m` or `1h`. What the [builder](crate::KeeperBuilder) says goes before
    /// what the URL says.
    ///
    /// # Errors
    /// [`UrlError::Scheme`] for a scheme that is not supported, [`UrlError::WithoutTls`] for `rediss` without the feature,
    /// [`UrlError::Tls`] for TLS parameters on other schemes, [`UrlError::Parameter`] for a parameter that is not known, is given
    /// twice or has no such value, [`UrlError::Limit`] for a time that is too short or too long, and [`UrlError::Unreadable`] for a
    /// text that is no such URL. The error's text holds no part of the user or the password.
    pub fn from_url(url: &str) -> Result<Self, UrlError> {
        let scheme = match url.split_once("://") {
            Some((scheme, _)) if is_scheme(scheme) => scheme.to_ascii_lowercase(),
            _ => return Err(unreadable("it is no URL; the form is redis://host:port")),
        };
        let (scheme, has_sentinels) = match scheme.strip_suffix("+sentinel") {
            Some(scheme) => (scheme, true),
            None => (&*scheme, false),
        };
        match scheme {
            "redis" | "valkey" => {}
            "unix" | "redis+unix" | "valkey+unix" if !has_sentinels => {}
            "rediss" | "valkeys" if cfg!(feature = "tls") => {}
            "rediss" | "valkeys" => return Err(UrlError::WithoutTls),
            _ => return Err(UrlError::Scheme(scheme.to_owned())),
        }
        let (url, said) = Parameters::split(url)?;
        if !has_sentinels {
            return Self::of_url(&url)?.with(said);
        }
        let (sentinels, url) = SentinelConfig::from_url(scheme, &url)?;
        Self::of_url(&url)?.behind(sentinels).with(said)
    }

    pub(super) fn of_url(url: &str) -> Result<Self, UrlError> {
        let info = url.into_connection_info().map_err(|error| {
            // The first part is a fixed text of the driver's; what follows may quote the URL.
            let text = error.to_string();
            unreadable(text.split(" - ").next().unwrap_or_default())
        })?;
        Self::from_client_info(info)
    }

    /// One for each server that a URL names: several for `redis+cluster` and `quorum`, else one.
    ///
    /// # Errors
    /// Those of [`from_url`](Self::from_url).
    pub fn all_from_url(url: &str) -> Result<Vec<Self>, UrlError> {
        match Deployment::of(url) {
            Deployment::Cluster => Self::from_cluster_url(url),
            Deployment::Quorum => Ok(QuorumConfig::from_url(url)?.nodes),
            Deployment::One => Self::from_url(url).map(|config| vec![config]),
        }
    }

    /// Reads `redis+cluster://user:password@host:port,host:port`, of which any may be down: one that answers tells of all
    /// the others. `rediss+cluster` is the same over TLS.
    ///
    /// # Errors
    /// Those of [`from_url`](Self::from_url), and [`UrlError::Limit`] for a database other than 0 or a quarantine.
    pub(crate) fn from_cluster_url(url: &str) -> Result<Vec<Self>, UrlError> {
        let mut configs = Self::from_url_with_hosts(url)?;
        configs.iter_mut().for_each(|config| config.of_cluster = true);
        configs.iter().try_for_each(Self::check_for_cluster)?;
        Ok(configs)
    }

    /// Whether a cluster can do what is asked for.
    pub(crate) fn check_for_cluster(&self) -> Result<(), UrlError> {
        if self.database() != 0 {
            return Err(UrlError::Limit("a cluster has one database, number 0"));
        }
        if self.quarantine.is_some() {
            return Err(UrlError::Limit(
                "a quarantine is for one server or Sentinel, not for a cluster",
            ));
        }
        Ok(())
    }

    /// One for each host of a URL that names several, with everything else in common.
    pub(in crate::engine) fn from_url_with_hosts(url: &str) -> Result<Vec<Self>, UrlError> {
        let no_hosts = || unreadable("it names no hosts; the form is scheme://host:port,host:port");
        let (whole, rest) = url.split_once("://").ok_or_else(no_hosts)?;
        let (scheme, _) = whole.rsplit_once('+').unwrap_or(("redis", whole));
        // What is left must name servers that are reached by the network, one by one.
        if scheme.contains('+') || scheme.eq_ignore_ascii_case("unix") {
            return Err(UrlError::Scheme(whole.to_owned()));
        }
        let (authority, path) = match rest.find(['/', '?']) {
            Some(end) => rest.split_at(end),
            None => (rest, ""),
        };
        let (credentials, hosts) = match authority.rsplit_once('@') {
            Some((credentials, hosts)) => (format!("{credentials}@"), hosts),
            None => (String::new(), authority),
        };
        if hosts.split(',').any(str::is_empty) {
            return Err(no_hosts());
        }
        let own = authority.split(',').map(|host| host.matches('@').count());
        let have_own = own.clone().sum::<usize>() > 1 && own.max() == Some(1);
        let (credentials, hosts) = if have_own {
            (String::new(), authority)
        } else {
            (credentials, hosts)
        };
        hosts
            .split(',')
            .map(|host| Self::from_url(&format!("{scheme}://{credentials}{host}{path}")))
            .collect()
    }
}

pub(super) fn unreadable(text: &str) -> UrlError {
    UrlError::Unreadable(text.to_owned())
}

/// How the servers are deployed that a URL names, by its scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deployment {
    /// One server, or the master that sentinels name.
    One,
    Cluster,
    Quorum,
}

impl Deployment {
    pub(crate) fn of(url: &str) -> Self {
        let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
        // What comes before "://" in a mistyped URL could be anything.
        let scheme = Some(scheme).filter(|scheme| is_scheme(scheme)).unwrap_or_default();
        let is = |last: &str, name| last.eq_ignore_ascii_case(name);
        match scheme.rsplit_once('+') {
            Some((_, last)) if is(last, "cluster") => Self::Cluster,
            Some((_, last)) if is(last, "quorum") => Self::Quorum,
            None if is(scheme, "quorum") => Self::Quorum,
            _ => Self::One,
        }
    }
}

/// Whether a text may be shown as a scheme: what comes before "://" in a mistyped URL could be anything.
fn is_scheme(text: &str) -> bool {
    let letters = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
    text.len() <= 24 && text.starts_with(|first: char| first.is_ascii_alphabetic()) && text.bytes().all(letters)
}
