//! The connection settings that etcd, ZooKeeper and PostgreSQL have in common.
//!
//! `url.rs` parses them from the URLs of etcd and ZooKeeper, and `postgres/config/` from a PostgreSQL URL. A *member*
//! is one of the servers that the URL lists.

#[cfg(feature = "zookeeper")]
use std::time::Duration;

use crate::connect::url::{invalid, is_loopback};
use crate::connect::{ConnectOptions, authority};
use crate::error::Error;

/// The recipe of Curator, the Java library, with which elections are shared.
#[cfg(feature = "zookeeper")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CuratorElection {
    LeaderLatch,
    LeaderSelector,
}

#[derive(Clone, Debug)]
pub(crate) struct SessionConfig {
    /// The host and port of each member; never empty.
    pub(crate) members: Vec<(String, u16)>,
    /// The path of the URL, with a leading slash and without a trailing one. It may be empty.
    #[cfg(any(feature = "etcd", feature = "zookeeper", feature = "__simulation"))]
    pub(crate) root: String,
    pub(crate) options: ConnectOptions,
    #[cfg(feature = "zookeeper")]
    pub(crate) election: CuratorElection,
    /// ZooKeeper's `tickTime`, if the URL states it.
    #[cfg(feature = "zookeeper")]
    pub(crate) tick: Option<Duration>,
}

impl SessionConfig {
    /// Creates the settings, with defaults for the fields that only some of the stores use.
    pub(in crate::backend) const fn new(members: Vec<(String, u16)>, options: ConnectOptions) -> Self {
        Self {
            members,
            #[cfg(any(feature = "etcd", feature = "zookeeper", feature = "__simulation"))]
            root: String::new(),
            options,
            #[cfg(feature = "zookeeper")]
            election: CuratorElection::LeaderLatch,
            #[cfg(feature = "zookeeper")]
            tick: None,
        }
    }

    /// Validates the settings. It runs after the keeper's builder has added its credentials to those of the URL.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let ConnectOptions { login, credentials, .. } = &self.options;
        // `credentials` is the application's provider of logins, which may still supply the user.
        if login.password.is_some() && login.user.is_none() && credentials.is_none() {
            return Err(invalid("a password needs a user; write user@ before the hosts"));
        }
        self.options.check(&self.servers(), self.is_local())
    }

    /// Whether all members are on this machine. A host that starts with a slash is the directory of a Unix socket.
    pub(crate) fn is_local(&self) -> bool {
        self.members
            .iter()
            .all(|(host, _)| is_loopback(host) || host.starts_with('/'))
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
