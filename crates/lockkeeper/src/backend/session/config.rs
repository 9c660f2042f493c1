//! The connection settings for etcd and ZooKeeper.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;

use super::path;
use crate::connect::url::{self, UrlParameters, invalid, unreadable};
use crate::connect::{TlsSettings, authority};
use crate::engine::{Credentials, CredentialsSource};
use crate::error::UrlError;

/// As long as the default lease.
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(30);

const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The parameters of both stores, in the order of the documentation.
const PARAMETERS: [&str; 9] = [
    "session-timeout",
    "response-limit",
    "connect-limit",
    "client-name",
    "tls-ca",
    "tls-cert",
    "tls-key",
    "tls-server-name",
    "require-auth",
];

/// What differs between the URLs of the two stores.
#[derive(Debug)]
pub(crate) struct UrlSyntax {
    scheme: &'static str,
    /// The application protocol that a TLS handshake announces.
    alpn: Option<&'static str>,
    default_port: u16,
    own_parameters: &'static [&'static str],
}

impl UrlSyntax {
    #[cfg(feature = "etcd")]
    pub(crate) const ETCD: Self = Self {
        scheme: "etcd",
        alpn: Some("h2"),
        default_port: 2379,
        own_parameters: &[],
    };

    #[cfg(feature = "zookeeper")]
    pub(crate) const ZOOKEEPER: Self = Self {
        scheme: "zookeeper",
        alpn: None,
        default_port: 2181,
        own_parameters: &["election", "tick"],
    };
}

/// The connection settings for etcd or ZooKeeper.
#[derive(Clone, Debug)]
pub(crate) struct ConsensusConfig {
    /// The host and port of each member; never empty.
    pub(crate) members: Vec<(String, u16)>,
    /// The path of the URL, with a leading slash and without a trailing one. It may be empty.
    pub(crate) root: String,
    /// The session timeout to ask for.
    pub(crate) session_timeout: Duration,
    pub(crate) response_limit: Duration,
    pub(crate) connect_limit: Duration,
    /// The program's name in the record of this process, if it differs from the executable's.
    pub(crate) client_name: Option<String>,
    /// The user and password of the URL or the builder.
    pub(crate) login: Option<Credentials>,
    /// Overrides `login` for each new connection.
    pub(crate) credentials: Option<Arc<CredentialsSource>>,
    pub(crate) tls: Option<TlsSettings>,
    require_auth: bool,
    /// Whether elections are shared with Curator's `LeaderSelector` instead of its `LeaderLatch`.
    #[cfg(feature = "zookeeper")]
    pub(crate) uses_selector: bool,
    /// ZooKeeper's `tickTime`, if the URL states it.
    #[cfg(feature = "zookeeper")]
    pub(crate) tick: Option<Duration>,
}

impl ConsensusConfig {
    /// Parses `scheme://user:password@host:port,host/root?parameters`. A scheme that ends in `s` selects TLS.
    pub(crate) fn from_url(url: &str, syntax: &UrlSyntax) -> Result<Self, UrlError> {
        let (url, parameters) = UrlParameters::split(url, &[&PARAMETERS, syntax.own_parameters].concat(), &[])?;
        let time = |name| parameters.get(name).map(|value| url::time(name, value)).transpose();
        let (login, hosts, root) = url::split_at_hosts(url);
        if root.starts_with("//") && hosts.ends_with(':') {
            return Err(unreadable("a member is host:port, without http:// or https://"));
        }
        Ok(Self {
            root: parse_root(root)?,
            members: parse_members(hosts, syntax.default_port)?,
            session_timeout: time("session-timeout")?.unwrap_or(DEFAULT_SESSION_TIMEOUT),
            response_limit: time("response-limit")?.unwrap_or(url::MAX_RESPONSE_LIMIT),
            connect_limit: time("connect-limit")?.unwrap_or(url::DEFAULT_CONNECT_LIMIT),
            client_name: parameters.get("client-name").map(str::to_owned),
            login: login.strip_suffix('@').map(parse_login).transpose()?,
            credentials: None,
            tls: parse_tls(url, &parameters, syntax)?,
            require_auth: url::flag("require-auth", parameters.get("require-auth").unwrap_or("no"))?,
            #[cfg(feature = "zookeeper")]
            uses_selector: match parameters.get("election") {
                None | Some("latch") => false,
                Some("selector") => true,
                Some(_) => return Err(invalid("election must be latch or selector")),
            },
            #[cfg(feature = "zookeeper")]
            tick: time("tick")?,
        })
    }

    /// Checks the final settings, and warns if a remote member is used without credentials.
    pub(crate) fn check(&self) -> Result<(), UrlError> {
        url::check_response_limit(self.response_limit)?;
        url::check_connect_limit(self.connect_limit)?;
        if self.session_timeout.is_zero() || self.session_timeout > MAX_SESSION_TIMEOUT {
            return Err(UrlError::Limit(
                "the session timeout must be above zero and at most a day",
            ));
        }
        if self.login.as_ref().is_some_and(|login| login.user.is_none()) && self.credentials.is_none() {
            return Err(invalid("a password needs a user; write user@ before the hosts"));
        }
        if self.require_auth && !self.has_credentials() {
            return Err(UrlError::Anonymous(self.servers()));
        }
        if !self.has_credentials() && !self.is_local() {
            url::warn_of_anonymous(&self.servers());
        }
        self.tls.as_ref().map_or(Ok(()), TlsSettings::check)
    }

    pub(crate) fn has_credentials(&self) -> bool {
        self.credentials.is_some()
            || self.login.as_ref().is_some_and(|login| !login.password.is_empty())
            || self.tls.as_ref().is_some_and(|tls| tls.identity.is_some())
    }

    /// Whether all members are on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.members.iter().all(|(host, _)| url::is_loopback(host))
    }

    /// The address of each member, as `host:port`.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|(host, port)| authority(host, *port)).collect()
    }

    /// All addresses, separated by commas.
    pub(crate) fn servers(&self) -> String {
        self.addresses().join(",")
    }
}

fn parse_members(hosts: &str, default_port: u16) -> Result<Vec<(String, u16)>, UrlError> {
    let members: Option<_> = hosts
        .split(',')
        .map(|host| url::host_and_port(host, default_port))
        .collect();
    members.ok_or_else(|| unreadable("invalid member address; the form is host, host:port or [::1]:port"))
}

fn parse_root(root: &str) -> Result<String, UrlError> {
    if root.contains('@') {
        return Err(unreadable("the path contains an @; in a password, write / as %2F"));
    }
    let root = decode(root.strip_suffix('/').unwrap_or(root))?;
    if root.split('/').skip(1).all(path::is_valid_part) {
        return Ok(root);
    }
    Err(unreadable(
        "a part of the path is empty, is . or .., or has a control character",
    ))
}

fn parse_login(login: &str) -> Result<Credentials, UrlError> {
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    Ok(Credentials {
        user: Some(decode(user)?).filter(|user| !user.is_empty()),
        password: decode(password)?,
    })
}

fn parse_tls(url: &str, parameters: &UrlParameters, syntax: &UrlSyntax) -> Result<Option<TlsSettings>, UrlError> {
    if !url::scheme_of(url).is_some_and(|scheme| scheme.ends_with('s')) {
        if parameters.0.iter().any(|(name, _)| name.starts_with("tls-")) {
            return Err(UrlError::Tls(
                "TLS settings need an etcds:// or zookeepers:// URL: this one is in plain text",
            ));
        }
        return Ok(None);
    }
    let file = |name| parameters.get(name).map(PathBuf::from);
    let mut tls = TlsSettings::new(syntax.scheme)?;
    tls.ca = file("tls-ca");
    tls.identity = file("tls-cert").zip(file("tls-key"));
    tls.server_name = parameters.get("tls-server-name").map(str::to_owned);
    tls.alpn = syntax.alpn;
    Ok(Some(tls))
}

fn decode(text: &str) -> Result<String, UrlError> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded
        .map_err(|_| unreadable("a percent escape is not valid UTF-8"))?
        .into_owned())
}

#[cfg(all(test, feature = "etcd", feature = "zookeeper", feature = "tls-no-provider"))]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_members_a_login_a_root_and_parameters() {
        let url = "ETCDS://shop:p%40s,s+@a,b:1,[::1]/my%20locks/x/?session-timeout=5s&tls-ca=/ca";
        let config = ConsensusConfig::from_url(url, &UrlSyntax::ETCD).unwrap();
        assert_eq!(config.servers(), "a:2379,b:1,[::1]:2379");
        assert_eq!((&*config.root, config.session_timeout.as_secs()), ("/my locks/x", 5));
        assert_eq!(config.tls.unwrap().ca, Some("/ca".into()));
        let login = config.login.unwrap();
        assert_eq!((login.user.as_deref(), &*login.password), (Some("shop"), "p@s,s+"));

        let config = ConsensusConfig::from_url("zookeeper://a/?election=selector", &UrlSyntax::ZOOKEEPER).unwrap();
        assert_eq!((&*config.servers(), &*config.root), ("a:2181", ""));
        assert!(config.uses_selector && config.tls.is_none() && config.login.is_none());
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_quoted() {
        for (url, advice) in [
            ("etcd://", "member address"),
            ("etcd://http://a:2379", "without http://"),
            ("etcd://a,,b", "member address"),
            ("etcd://u:hunter2", "member address"),
            ("etcd://u:1/hunter2@a", "%2F"),
            ("etcd://u:p?hunter2@a", "unknown parameter"),
            ("etcd://u:hunter2%ff@a", "UTF-8"),
            ("etcd://:hunter2@a", "needs a user"),
            ("etcd://a//hunter2", "path"),
            ("etcd://a/hunter2/..", "path"),
            ("etcd://a?election=latch", "unknown parameter"),
            ("etcd://a?tls-ca=hunter2", "etcds://"),
            ("etcd://a?session-timeout=hunter2", "unit"),
            ("etcd://a?session-timeout=0s", "session timeout"),
            ("etcd://a?session-timeout=25h", "session timeout"),
            ("etcd://u@a?require-auth=yes", "no credentials"),
        ] {
            let checked = ConsensusConfig::from_url(url, &UrlSyntax::ETCD).and_then(|config| config.check());
            let message = checked.unwrap_err().to_string();
            assert!(
                message.contains(advice) && !message.contains("hunter2"),
                "{url}: {message}"
            );
        }
    }
}
