//! The kinds of lock deployment, and the strategies that each supports.

use crate::sale::Strategy;

/// Where the locks are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deployment {
    /// Inside this process.
    Embedded,
    /// A PostgreSQL database.
    Postgres,
    /// One Redis server.
    Server,
    /// A master that sentinels watch.
    Sentinel,
    /// The shards of a cluster.
    Cluster,
    /// Independent masters of which a majority decides.
    Quorum,
}

impl Deployment {
    /// Detects the deployment from the URL's scheme. The rest of the URL is validated when connecting.
    #[must_use]
    pub fn of_url(url: Option<&str>) -> Self {
        let Some(url) = url else { return Self::Embedded };
        let scheme = url.split("://").next().unwrap_or_default().to_ascii_lowercase();
        match scheme.rsplit('+').next() {
            Some("postgres" | "postgresql") => Self::Postgres,
            Some("sentinel") => Self::Sentinel,
            Some("cluster") => Self::Cluster,
            Some("quorum") => Self::Quorum,
            _ => Self::Server,
        }
    }

    /// The name on the page and in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::Postgres => "postgres",
            Self::Server => "redis",
            Self::Sentinel => "sentinel",
            Self::Cluster => "cluster",
            Self::Quorum => "quorum",
        }
    }

    /// Whether the deployment supports the strategy's lock. A quorum supports only ordinary mutexes.
    #[must_use]
    pub const fn supports(self, strategy: Strategy) -> bool {
        match strategy {
            Strategy::None | Strategy::Optimistic | Strategy::Spin | Strategy::Mutex | Strategy::Fenced => true,
            Strategy::ReadWrite | Strategy::Fair | Strategy::Semaphore => !matches!(self, Self::Quorum),
        }
    }

    /// The strategies that this deployment does not support.
    pub(crate) fn unsupported(self) -> Vec<Strategy> {
        let all = Strategy::ALL.into_iter();
        all.filter(|strategy| !self.supports(*strategy)).collect()
    }

    /// An error message if any of the `wanted` strategies is unsupported.
    pub(crate) fn unsupported_reason(self, wanted: &[Strategy]) -> Option<String> {
        let unsupported = wanted.iter().filter(|strategy| !self.supports(**strategy));
        let names: Vec<_> = unsupported.map(|strategy| strategy.name()).collect();
        if names.is_empty() {
            return None;
        }

        Some(format!(
            "a quorum supports only mutexes, since independent servers can disagree on queues, readers and permits: \
             instead of {}, use mutex or fenced, or keep the locks on one server",
            names.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deployment_follows_from_the_scheme() {
        for (url, deployment) in [
            ("postgresql://h/shop", Deployment::Postgres),
            ("redis://h", Deployment::Server),
            ("unix:///tmp/s", Deployment::Server),
            ("valkey+unix:///tmp/s", Deployment::Server),
            ("rediss+sentinel://one,two/name", Deployment::Sentinel),
            ("REDIS+CLUSTER://one,two", Deployment::Cluster),
            ("quorum://one,two,three", Deployment::Quorum),
            ("rediss+quorum://one,two,three", Deployment::Quorum),
        ] {
            assert_eq!(Deployment::of_url(Some(url)), deployment, "{url}");
        }
        assert_eq!(Deployment::of_url(None), Deployment::Embedded);
    }

    #[test]
    fn the_reason_names_the_unsupported_strategies() {
        assert_eq!(Deployment::Cluster.unsupported_reason(&Strategy::ALL), None);
        let said = Deployment::Quorum
            .unsupported_reason(&Strategy::ALL)
            .expect("some cannot");
        assert!(said.contains("instead of read-write, fair, semaphore"), "{said}");
        assert_eq!(
            Deployment::Quorum.unsupported_reason(&[Strategy::Mutex, Strategy::None]),
            None
        );
    }
}
