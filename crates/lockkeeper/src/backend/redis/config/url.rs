//! Parses URLs.
//!
//! The driver parses only URLs of a single server. This module reduces every other form to such URLs.

use redis::IntoConnectionInfo;

use super::{QuorumConfig, RedisConfig, SentinelConfig, parameters};
use crate::connect::TlsSettings;
use crate::connect::url::{scheme_of, split_at_hosts, unreadable};
use crate::error::UrlError;

impl RedisConfig {
    /// Parses the URL of one server, or of a master behind sentinels.
    ///
    /// - `redis://user:password@host:port/database`
    /// - `unix:///path?db=1&user=..&pass=..`, also written `redis+unix`
    /// - `redis+sentinel://user:password@host1:26379,host2,host3/master-name/database`
    ///
    /// Only the hosts and the master's name are required. User and password are percent-decoded, and apply to the
    /// master rather than its sentinels. `rediss` is `redis` over TLS and needs the cargo feature `tls`.
    ///
    /// The query string accepts these parameters:
    ///
    /// | parameter | meaning |
    /// |---|---|
    /// | `response-limit=TIME` | time limit for [one reply](Self::response_limit); default and maximum 2 seconds |
    /// | `connect-limit=TIME` | time limit for [one connection attempt](Self::connect_limit); default 2 seconds |
    /// | `heartbeat=TIME` | [ping interval](Self::heartbeat) of the pub/sub connection; default 1 second |
    /// | `client-name=NAME` | the [program name](Self::client_name) of this holder |
    /// | `replicas=N` | how many replicas must [confirm](crate::KeeperBuilder::replicas) a grant |
    /// | `replica-limit=TIME` | how long to [wait for the replicas](Self::replica_limit); default 1 second |
    /// | `quarantine=TIME` | the longest lease: grants are [suspended](Self::quarantine) this long after a data loss |
    /// | `durable=true` | this node of a quorum [loses no write](Self::durable) in a crash |
    /// | `sentinel_user=NAME`, `sentinel_password=PASSWORD` | the credentials for the sentinels |
    /// | `tls-ca=FILE` | the certificate authorities to trust instead of the system's |
    /// | `tls-cert=FILE`, `tls-key=FILE` | the client certificate and its key |
    /// | `tls-server-name=NAME` | the name in the server's certificate, if it differs from the host |
    /// | `require-auth=yes` | refuses to connect [without credentials](Self::require_auth) |
    /// | `scripts=preloaded` | [an administrator loads](Self::preloaded_scripts) the scripts |
    ///
    /// A `TIME` is a number with a unit, as in `250ms`, `2s`, `5m` or `1h`. A flag is `yes` or `true`, `no` or `false`.
    /// Settings of the [builder](crate::KeeperBuilder) override the URL.
    ///
    /// # Errors
    /// - [`UrlError::Scheme`] for an unsupported scheme.
    /// - [`UrlError::MissingFeature`] for `rediss` without the feature.
    /// - [`UrlError::Tls`] for TLS parameters with another scheme.
    /// - [`UrlError::Parameter`] for a parameter that is unknown, repeated or has an invalid value.
    /// - [`UrlError::Limit`] for a time that is out of range.
    /// - [`UrlError::Unreadable`] for a malformed URL.
    ///
    /// The error message never contains any part of the user or the password.
    pub fn from_url(url: &str) -> Result<Self, UrlError> {
        let scheme = scheme_of(url).ok_or_else(|| unreadable("not a URL; the form is redis://host:port"))?;
        let (scheme, has_sentinels) = match scheme.strip_suffix("+sentinel") {
            Some(scheme) => (scheme, true),
            None => (&*scheme, false),
        };
        match scheme {
            "redis" | "valkey" | "rediss" | "valkeys" => {}
            "unix" | "redis+unix" | "valkey+unix" if !has_sentinels => {}
            _ => return Err(UrlError::Scheme(scheme.to_owned())),
        }
        let (url, parameters) = parameters::split(url)?;
        if !has_sentinels {
            return parameters.apply(Self::from_driver_url(&url)?);
        }
        let form = || unreadable("the form is redis+sentinel://host1:26379,host2,host3/master-name/database");
        let (credentials, hosts, path) = split_at_hosts(&url);
        let path = path.strip_prefix('/').ok_or_else(form)?;
        let (master, database) = path.split_once('/').unwrap_or((path, ""));
        parameters.apply(Self {
            sentinels: Some(SentinelConfig::new(master, hosts.split(','))?),
            // The host is a placeholder for the address that the sentinels will report.
            ..Self::from_driver_url(&format!("{scheme}://{credentials}localhost/{database}"))?
        })
    }

    /// Parses a URL that has one host and none of Lockkeeper's parameters.
    pub(super) fn from_driver_url(url: &str) -> Result<Self, UrlError> {
        if let (Some("rediss" | "valkeys"), Some((_, rest))) = (scheme_of(url).as_deref(), url.split_once("://")) {
            // The driver may have been built without TLS. It gets a stream that is already encrypted.
            return Ok(Self {
                tls: Some(TlsSettings::new("redis")?),
                ..Self::from_driver_url(&format!("redis://{rest}"))?
            });
        }
        let info = url.into_connection_info().map_err(|error| {
            // Only the first part of the driver's message is fixed. The rest may quote the URL.
            let text = error.to_string();
            unreadable(text.split(" - ").next().unwrap_or_default())
        })?;
        Self::from_client_info(info)
    }

    /// Parses any supported URL into one configuration for each server.
    ///
    /// `redis+cluster` and `quorum` URLs give several configurations. All others give one.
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

    /// Parses `redis+cluster://user:password@host:port,host:port`, or `rediss+cluster` for TLS.
    ///
    /// One reachable host is enough, because it reports all the others.
    ///
    /// # Errors
    /// Those of [`from_url`](Self::from_url), and [`UrlError::Limit`] for a database other than 0 or a quarantine.
    pub(crate) fn from_cluster_url(url: &str) -> Result<Vec<Self>, UrlError> {
        let mut configs = Self::from_url_with_hosts(url)?;
        configs.iter_mut().for_each(|config| config.of_cluster = true);
        configs.iter().try_for_each(Self::check_for_cluster)?;
        Ok(configs)
    }

    /// Rejects settings that a cluster does not support.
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

    /// Parses a URL with several hosts into one configuration for each.
    pub(crate) fn from_url_with_hosts(url: &str) -> Result<Vec<Self>, UrlError> {
        let no_hosts = || unreadable("a host is missing; the form is scheme://host:port,host:port");
        let (whole, _) = url.split_once("://").ok_or_else(no_hosts)?;
        let (scheme, _) = whole.rsplit_once('+').unwrap_or(("redis", whole));
        // Each host must be a single TCP server, so sockets and sentinels are excluded.
        if scheme.contains('+') || scheme.eq_ignore_ascii_case("unix") {
            return Err(UrlError::Scheme(whole.to_owned()));
        }
        let (credentials, hosts, path) = split_at_hosts(url);
        if hosts.split(',').any(str::is_empty) {
            return Err(no_hosts());
        }
        // In `a:1@one,b:2@two` each host has its own credentials. In `a:1,2@one,two` the password has a comma.
        let authority = format!("{credentials}{hosts}");
        let at_signs = |part: &str| part.matches('@').count();
        let have_own = at_signs(&authority) > 1 && authority.split(',').all(|host| at_signs(host) <= 1);
        let (credentials, hosts) = if have_own {
            ("", &*authority)
        } else {
            (credentials, hosts)
        };
        let parse = |host| Self::from_url(&format!("{scheme}://{credentials}{host}{path}"));
        hosts.split(',').map(parse).collect()
    }
}

/// The kind of deployment that the scheme of a URL selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deployment {
    /// One server, or a master behind sentinels.
    One,
    Cluster,
    Quorum,
}

impl Deployment {
    pub(crate) fn of(url: &str) -> Self {
        match scheme_of(url) {
            Some(scheme) if scheme.ends_with("+cluster") => Self::Cluster,
            Some(scheme) if scheme.ends_with("+quorum") || scheme == "quorum" => Self::Quorum,
            _ => Self::One,
        }
    }
}
