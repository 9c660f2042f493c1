//! Parses the URLs of etcd and ZooKeeper into a `SessionConfig`. PostgreSQL has its own parser, in `postgres/config/`.

use std::net::IpAddr;

#[cfg(feature = "zookeeper")]
use super::config::CuratorElection;
use super::config::SessionConfig;
use super::path;
use crate::connect::url::{ServerUrl, decode, invalid};
use crate::connect::{ConnectOptions, TlsSettings};
use crate::error::Error;

/// What differs between the URLs of the two stores.
#[derive(Debug)]
pub(crate) struct UrlSyntax {
    scheme: &'static str,
    /// The application protocol that a TLS handshake announces.
    alpn: Option<&'static str>,
    default_port: u16,
    /// The parameters that only this store has, in the order of the documentation.
    pub(crate) parameters: &'static [&'static str],
}

impl UrlSyntax {
    #[cfg(feature = "etcd")]
    pub(crate) const ETCD: Self = Self {
        scheme: "etcd",
        alpn: Some("h2"),
        default_port: 2379,
        parameters: &[],
    };

    #[cfg(feature = "zookeeper")]
    pub(crate) const ZOOKEEPER: Self = Self {
        scheme: "zookeeper",
        alpn: None,
        default_port: 2181,
        parameters: &["tick", "election"],
    };
}

impl SessionConfig {
    /// Parses `scheme://user:password@host:port,host/root?parameters`. The scheme with an added `s`, such as `etcds`,
    /// selects TLS.
    pub(crate) fn from_url(url: &str, syntax: &UrlSyntax) -> Result<Self, Error> {
        let url = ServerUrl::parse(url, syntax.parameters)?;
        let parameters = &url.parameters;

        // The caller has chosen `syntax` by the scheme, so a scheme other than the plain one is its TLS variant.
        let mut tls = TlsSettings::read(parameters, syntax.scheme, url.scheme != syntax.scheme)?;
        if let Some(tls) = &mut tls {
            tls.alpn = syntax.alpn;
        }

        let options = ConnectOptions::new(url.login()?, parameters, tls)?;
        let common = Self::new(url.hosts(syntax.default_port)?, options);
        Ok(Self {
            root: parse_root(url.path)?,
            #[cfg(feature = "zookeeper")]
            election: match parameters.get("election") {
                None | Some("latch") => CuratorElection::LeaderLatch,
                Some("selector") => CuratorElection::LeaderSelector,
                Some(_) => return Err(invalid("election must be latch or selector")),
            },
            #[cfg(feature = "zookeeper")]
            tick: parameters.time("tick")?,
            ..common
        })
    }
}

/// Decodes and validates the URL's path, the *root* below which all names are stored. It may be empty.
fn parse_root(root: &str) -> Result<String, Error> {
    if continues_with_members(root) {
        return Err(invalid(
            "the path contains further servers; write it once, as in host1,host2/path, and a real comma as %2C. \
             Change all clients alike, because another path has other locks",
        ));
    }

    let root = decode(root.strip_suffix('/').unwrap_or(root))?;
    if root.split('/').skip(1).all(path::is_valid_part) {
        return Ok(root);
    }
    Err(invalid(
        "a part of the path is empty, is . or .., or has a control character",
    ))
}

/// Whether a path is clearly the rest of a list in which each member has one, as in `a/locks,b/locks`.
fn continues_with_members(path: &str) -> bool {
    let Some((first_path, others)) = path.split_once(',') else {
        return false;
    };
    let first_path = first_path.trim_matches('/');

    others.split(',').any(|other| {
        let (member, path) = other.split_once('/').unwrap_or((other, ""));
        let has_port = member
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        has_port || member.trim().parse::<IpAddr>().is_ok() || path.trim_matches('/') == first_path
    })
}

#[cfg(all(test, feature = "etcd", feature = "zookeeper", feature = "tls-no-provider"))]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_members_a_login_a_root_and_parameters() {
        let url = "ETCDS://shop:p%40s,s+@a,b:1,[::1]/my%20locks/x/?connect-timeout=5s&tls-ca=/ca";
        let config = SessionConfig::from_url(url, &UrlSyntax::ETCD).unwrap();
        assert_eq!(config.servers(), "a:2379,b:1,[::1]:2379");
        assert_eq!(
            (&*config.root, config.options.connect_timeout.as_secs()),
            ("/my locks/x", 5)
        );
        assert_eq!(config.options.tls.unwrap().ca, Some("/ca".into()));
        let login = config.options.login;
        assert_eq!(
            (login.user.as_deref(), login.password.as_deref()),
            (Some("shop"), Some("p@s,s+"))
        );

        let config = SessionConfig::from_url("zookeeper://a/?election=selector", &UrlSyntax::ZOOKEEPER).unwrap();
        assert_eq!((&*config.servers(), &*config.root), ("a:2181", ""));
        assert_eq!(config.election, CuratorElection::LeaderSelector);
        assert!(config.options.tls.is_none() && config.options.login.user.is_none());
    }

    #[test]
    fn a_path_may_have_a_comma() {
        for (url, root) in [("etcd://a/eu,us/locks", "/eu,us/locks"), ("etcd://a/x%2Cb/x", "/x,b/x")] {
            assert_eq!(SessionConfig::from_url(url, &UrlSyntax::ETCD).unwrap().root, root);
        }
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_quoted() {
        for (url, advice) in [
            ("etcd://", "server address"),
            ("etcd://http://a:2379", "without http://"),
            ("etcd://a,,b", "server address"),
            ("etcd://u:hunter2", "server address"),
            ("etcd://u:1/hunter2@a", "%2F"),
            ("etcd://u:p?hunter2@a", "%3F"),
            ("etcd://a/hunter2,b/hunter2", "host1,host2/path"),
            ("etcd://a/hunter2/, b/hunter2", "host1,host2/path"),
            ("etcd://a:2379/hunter2,b:2379", "host1,host2/path"),
            ("etcd://10.0.0.1/hunter2,10.0.0.2", "host1,host2/path"),
            ("etcd://a/,b/", "host1,host2/path"),
            ("etcd://u:hunter2%ff@a", "UTF-8"),
            ("etcd://:hunter2@a", "needs a user"),
            ("etcd://a//hunter2", "path"),
            ("etcd://a/hunter2/..", "path"),
            ("etcd://a?election=latch", "unknown parameter"),
            ("etcd://a?tls-ca=hunter2", "etcds://"),
            ("etcd://a?connect-timeout=hunter2", "unit"),
            ("etcd://u@a?require-auth=true", "no credentials"),
        ] {
            let checked = SessionConfig::from_url(url, &UrlSyntax::ETCD).and_then(|config| config.check());
            let message = checked.unwrap_err().to_string();
            assert!(
                message.contains(advice) && !message.contains("hunter2"),
                "{url}: {message}"
            );
        }
    }
}
