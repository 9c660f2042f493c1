//! Parses the URLs of etcd and ZooKeeper into a `SessionConfig`. PostgreSQL has its own parser, in `postgres/config/`.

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
    #[cfg(any(feature = "etcd", feature = "__simulation"))]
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
            root: parse_root(url.path, syntax)?,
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
///
/// The servers accept nearly any path. So a slip, as in `a/locks,b` or `a/locks:2379`, would silently give other locks.
fn parse_root(root: &str, syntax: &UrlSyntax) -> Result<String, Error> {
    let is_allowed = |character: char| character.is_alphanumeric() || "/-._~+:%".contains(character);
    if !root.chars().all(is_allowed) || root.contains(&format!(":{}", syntax.default_port)) {
        return Err(invalid(
            "the path contains a port, or a character other than letters, digits and \"-._~+:\"; the form is \
             host1:port,host2/path. Change all clients alike, because another path has other locks. To keep this \
             path, percent-encode the character, such as a comma as %2C or a colon as %3A",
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
    fn a_path_has_words_and_any_escaped_character() {
        for (url, root) in [
            (
                "etcd://a/shop_2/v1.0-rc+1/~größe/team:42",
                "/shop_2/v1.0-rc+1/~größe/team:42",
            ),
            ("etcd://a/x%2Cb/x", "/x,b/x"),
            ("etcd://a/x%3A2379", "/x:2379"),
        ] {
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
            ("etcd://a/hunter2,b/hunter2", "host1:port,host2/path"),
            ("etcd://a/hunter2/, b/hunter2", "host1:port,host2/path"),
            ("etcd://a:2379/hunter2,b:2379", "host1:port,host2/path"),
            ("etcd://10.0.0.1/hunter2,10.0.0.2", "host1:port,host2/path"),
            ("etcd://a/,b/", "host1:port,host2/path"),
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
