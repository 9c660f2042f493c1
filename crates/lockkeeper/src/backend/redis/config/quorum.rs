//! The configuration of a quorum of independent masters.

use std::time::Duration;

use super::RedisConfig;
use crate::error::UrlError;

/// Slightly longer than the default lease.
const DEFAULT_QUARANTINE: Duration = Duration::from_secs(32);

/// The validated nodes of a quorum.
#[derive(Debug)]
pub(crate) struct QuorumConfig {
    pub(crate) nodes: Vec<RedisConfig>,
    /// How long a restarted node is excluded from grants. The engine raises it to the longest lease requested.
    pub(crate) quarantine: Duration,
}

impl QuorumConfig {
    /// # Errors
    /// [`UrlError::Limit`] for an even number of nodes, fewer than three, a duplicate, or a node behind sentinels.
    pub(crate) fn new(nodes: Vec<RedisConfig>) -> Result<Self, UrlError> {
        if nodes.len() < 3 || nodes.len().is_multiple_of(2) {
            return Err(UrlError::Limit("a quorum needs an odd number of nodes, at least 3"));
        }
        if nodes.iter().any(RedisConfig::has_sentinels) {
            return Err(UrlError::Limit(
                "a quorum node cannot use Sentinel: a promoted replica may lack locks that its master granted",
            ));
        }
        let servers: Vec<_> = nodes.iter().map(RedisConfig::server).collect();
        if (1..servers.len()).any(|index| servers[..index].contains(&servers[index])) {
            return Err(UrlError::Limit("a quorum must not name the same node twice"));
        }
        let quarantine = nodes.iter().filter_map(|node| node.quarantine).max();
        let quarantine = quarantine.unwrap_or(DEFAULT_QUARANTINE);
        Ok(Self {
            nodes: nodes
                .into_iter()
                .map(|node| node.into_quorum_node(quarantine))
                .collect(),
            quarantine,
        })
    }

    /// Parses `quorum://user:password@host:port,host:port,host:port/database`, or `rediss+quorum://` for TLS.
    ///
    /// The parameters of [`RedisConfig::from_url`] apply to all hosts. So do user and password, unless several hosts
    /// have their own: `quorum://a:1@one,b:2@two,c:3@three`.
    ///
    /// # Errors
    /// Those of [`RedisConfig::from_url`] and [`new`](Self::new).
    pub(crate) fn from_url(url: &str) -> Result<Self, UrlError> {
        Self::new(RedisConfig::from_url_with_hosts(url)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_share_the_url_parameters_and_keep_their_ports() {
        let url = "quorum://bob:hunter2@localhost:7001,two,[::1]:7003/4?quarantine=2m&durable=true&connect-limit=300ms";
        let config = QuorumConfig::from_url(url).unwrap();
        let servers: Vec<_> = config.nodes.iter().map(RedisConfig::server).collect();
        assert_eq!(servers, ["localhost:7001", "two:6379", "[::1]:7003"]);
        assert!(config.nodes.iter().all(|node| node.database() == 4));
        assert_eq!(config.quarantine, Duration::from_secs(120));
        assert!(!format!("{config:?}").contains("hunter2"));
    }

    #[test]
    fn a_quorum_needs_an_odd_number_of_distinct_nodes() {
        for hosts in ["one", "one,two", "one,two,three,four", "one,two,one", "one,,two"] {
            assert!(QuorumConfig::from_url(&format!("quorum://{hosts}")).is_err(), "{hosts}");
        }
        for hosts in ["one,two,three", "one:1,one:2,one:3", "a,b,c,d,e"] {
            assert!(QuorumConfig::from_url(&format!("quorum://{hosts}")).is_ok(), "{hosts}");
        }
    }

    #[test]
    fn hosts_may_have_credentials_of_their_own() {
        let login = |url| {
            let config = QuorumConfig::from_url(url).unwrap();
            let logins = config.nodes.iter().map(RedisConfig::login);
            logins.collect::<Vec<_>>()
        };
        let of = |user: &str, password: &str| (Some(user.to_owned()), Some(password.to_owned()));
        assert_eq!(
            login("quorum://a:1@one,b:2@two:7,c:3@three/2"),
            [of("a", "1"), of("b", "2"), of("c", "3")]
        );
        assert_eq!(
            login("quorum://a:1,2@one,two,three"),
            [of("a", "1,2"), of("a", "1,2"), of("a", "1,2")],
            "a shared password may contain a comma"
        );
        assert_eq!(
            login("quorum://a:1@one,two,c:3@three"),
            [of("a", "1"), (None, None), of("c", "3")],
            "per-host credentials are not shared"
        );
    }

    #[test]
    fn a_node_behind_sentinels_is_refused() {
        let behind = RedisConfig::sentinel("the-master", ["one", "two", "three"]).unwrap();
        let alone = |host| RedisConfig::from_url(&format!("redis://{host}")).unwrap();
        let refused = QuorumConfig::new(vec![behind, alone("two"), alone("three")]);
        assert!(matches!(refused, Err(UrlError::Limit(_))), "{refused:?}");
    }

    #[test]
    fn invalid_parameters_are_refused() {
        for query in [
            "durable=perhaps",
            "quarantine=",
            "quarantine=0s",
            "connect-limit=0",
            "durable=1&durable=1",
            "unknown=1",
            "heartbeat=1ms",
        ] {
            assert!(
                QuorumConfig::from_url(&format!("quorum://a,b,c?{query}")).is_err(),
                "{query}"
            );
        }
    }
}
