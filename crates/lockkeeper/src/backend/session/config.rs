//! The connection settings for etcd and ZooKeeper.

use std::time::Duration;

use super::path;
use crate::connect::url::{ServerUrl, decode, invalid, is_loopback};
use crate::connect::{ConnectOptions, authority};
use crate::error::Error;

/// As long as the default lease.
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(30);

const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// What differs between the URLs of the two stores.
#[derive(Debug)]
pub(crate) struct UrlSyntax {
    scheme: &'static str,
    /// The application protocol that a TLS handshake announces.
    alpn: Option<&'static str>,
    default_port: u16,
    /// The parameters beside the common ones, in the order of the documentation.
    pub(crate) parameters: &'static [&'static str],
}

impl UrlSyntax {
    #[cfg(feature = "etcd")]
    pub(crate) const ETCD: Self = Self {
        scheme: "etcd",
        alpn: Some("h2"),
        default_port: 2379,
        parameters: &["session-timeout"],
    };

    #[cfg(feature = "zookeeper")]
    pub(crate) const ZOOKEEPER: Self = Self {
        scheme: "zookeeper",
        alpn: None,
        default_port: 2181,
        parameters: &["session-timeout", "tick", "election"],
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
    pub(crate) options: ConnectOptions,
    /// Whether elections are shared with Curator's `LeaderSelector` instead of its `LeaderLatch`.
    #[cfg(feature = "zookeeper")]
    pub(crate) uses_selector: bool,
    /// ZooKeeper's `tickTime`, if the URL states it.
    #[cfg(feature = "zookeeper")]
    pub(crate) tick: Option<Duration>,
}

impl ConsensusConfig {
    /// Parses `scheme://user:password@host:port,host/root?parameters`. A scheme that ends in `s` selects TLS.
    pub(crate) fn from_url(url: &str, syntax: &UrlSyntax) -> Result<Self, Error> {
        let url = ServerUrl::parse(url, syntax.parameters)?;
        let parameters = &url.parameters;
        let session_timeout = parameters.time("session-timeout")?.unwrap_or(DEFAULT_SESSION_TIMEOUT);
        if session_timeout > MAX_SESSION_TIMEOUT {
            return Err(invalid("session-timeout must be at most 24h"));
        }
        let mut options = ConnectOptions::new(url.login()?, parameters, syntax.scheme, url.scheme != syntax.scheme)?;
        if let Some(tls) = &mut options.tls {
            tls.alpn = syntax.alpn;
        }
        Ok(Self {
            members: url.hosts(syntax.default_port)?,
            root: parse_root(url.path)?,
            session_timeout,
            options,
            #[cfg(feature = "zookeeper")]
            uses_selector: match parameters.get("election") {
                None | Some("latch") => false,
                Some("selector") => true,
                Some(_) => return Err(invalid("election must be latch or selector")),
            },
            #[cfg(feature = "zookeeper")]
            tick: parameters.time("tick")?,
        })
    }

    /// Checks the settings after the builder has added its credentials.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let ConnectOptions { login, credentials, .. } = &self.options;
        if login.password.is_some() && login.user.is_none() && credentials.is_none() {
            return Err(invalid("a password needs a user; write user@ before the hosts"));
        }
        self.options.check(&self.servers(), self.is_local())
    }

    /// Whether all members are on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.members.iter().all(|(host, _)| is_loopback(host))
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

fn parse_root(root: &str) -> Result<String, Error> {
    let root = decode(root.strip_suffix('/').unwrap_or(root))?;
    if root.split('/').skip(1).all(path::is_valid_part) {
        return Ok(root);
    }
    Err(invalid(
        "a part of the path is empty, is . or .., or has a control character",
    ))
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
        assert_eq!(config.options.tls.unwrap().ca, Some("/ca".into()));
        let login = config.options.login;
        assert_eq!(
            (login.user.as_deref(), login.password.as_deref()),
            (Some("shop"), Some("p@s,s+"))
        );

        let config = ConsensusConfig::from_url("zookeeper://a/?election=selector", &UrlSyntax::ZOOKEEPER).unwrap();
        assert_eq!((&*config.servers(), &*config.root), ("a:2181", ""));
        assert!(config.uses_selector && config.options.tls.is_none() && config.options.login.user.is_none());
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_quoted() {
        for (url, advice) in [
            ("etcd://", "server address"),
            ("etcd://http://a:2379", "without http://"),
            ("etcd://a,,b", "server address"),
            ("etcd://u:hunter2", "server address"),
            ("etcd://u:1/hunter2@a", "%2F"),
            ("etcd://u:p?hunter2@a", "unknown parameter"),
            ("etcd://u:hunter2%ff@a", "UTF-8"),
            ("etcd://:hunter2@a", "needs a user"),
            ("etcd://a//hunter2", "path"),
            ("etcd://a/hunter2/..", "path"),
            ("etcd://a?election=latch", "unknown parameter"),
            ("etcd://a?tls-ca=hunter2", "etcds://"),
            ("etcd://a?session-timeout=hunter2", "unit"),
            ("etcd://a?session-timeout=0s", "session-timeout"),
            ("etcd://a?session-timeout=25h", "session-timeout"),
            ("etcd://u@a?require-auth=true", "no credentials"),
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
