//! The configured sentinels of one master.

use std::fmt;

use redis::RedisConnectionInfo;

use super::with_protocol;
use crate::connect::url::{host_and_port, unreadable};
use crate::error::UrlError;

const DEFAULT_PORT: u16 = 26379;

/// The name of a master and the sentinels that know its address.
#[derive(Clone)]
pub(crate) struct SentinelConfig {
    pub(crate) master: String,
    pub(crate) hosts: Vec<(String, u16)>,
    /// The credentials for the sentinels, which have their own users.
    pub(crate) login: RedisConnectionInfo,
}

impl SentinelConfig {
    pub(super) fn new<S: AsRef<str>>(master: &str, hosts: impl IntoIterator<Item = S>) -> Result<Self, UrlError> {
        // Sentinel allows only these characters in a name.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        if master.is_empty() || !master.bytes().all(is_allowed) {
            return Err(unreadable(
                "the master's name must be letters, digits, dots, dashes and underscores",
            ));
        }
        let mut known: Vec<(String, u16)> = Vec::new();
        for host in hosts {
            let host = host_and_port(host.as_ref(), DEFAULT_PORT)
                .ok_or_else(|| unreadable("invalid sentinel address; the form is host, host:port or [::1]:port"))?;
            // One sentinel must not have two votes.
            if known.contains(&host) {
                return Err(unreadable("a sentinel is listed twice"));
            }
            known.push(host);
        }
        if known.is_empty() {
            return Err(unreadable("no sentinel is listed"));
        }
        Ok(Self {
            master: master.to_owned(),
            hosts: known,
            login: with_protocol(RedisConnectionInfo::default()),
        })
    }

    pub(super) fn set_login(&mut self, user: Option<&str>, password: &str) {
        let login = self.login.clone().set_password(password);
        self.login = match user {
            Some(user) => login.set_username(user),
            None => login,
        };
    }

    pub(crate) fn majority(&self) -> usize {
        self.hosts.len() / 2 + 1
    }
}

impl fmt::Display for SentinelConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<String> = self.hosts.iter().map(|(host, port)| format!("{host}:{port}")).collect();
        write!(f, "{} of {}", self.master, hosts.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::super::RedisConfig;
    use super::*;

    fn parse(rest: &str) -> Result<RedisConfig, UrlError> {
        RedisConfig::from_url(&format!("redis+sentinel://{rest}"))
    }

    #[test]
    fn a_url_is_read_in_full() {
        let config = parse("bob:p%40ss@one,two:7,[::1]:26380/the-master/3").unwrap();
        let sentinels = config.sentinels().unwrap();
        assert_eq!(sentinels.master, "the-master");
        let hosts = [("one", 26379), ("two", 7), ("::1", 26380)];
        assert_eq!(sentinels.hosts, hosts.map(|(host, port)| (host.to_owned(), port)));
        assert_eq!(sentinels.majority(), 2);
        assert_eq!(config.login(), (Some("bob".to_owned()), Some("p@ss".to_owned())));
        assert_eq!(config.database(), 3);
    }

    #[test]
    fn database_and_credentials_are_optional() {
        for url in ["one/m", "one/m/"] {
            let config = parse(url).unwrap();
            let sentinels = config.sentinels().unwrap();
            assert_eq!((sentinels.master.as_str(), sentinels.majority()), ("m", 1));
            assert_eq!((sentinels.login.username(), sentinels.login.password()), (None, None));
            assert_eq!((config.login(), config.database()), ((None, None), 0));
        }
    }

    #[test]
    fn an_invalid_url_is_rejected_without_being_quoted() {
        for url in [
            "one",
            "/m",
            "one/",
            "one/a%20secret",
            "one,/m",
            "one,one:26379/m",
            "one:secret/m",
            "[::1/m",
            "one:0/m",
        ] {
            let error = parse(url).unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
