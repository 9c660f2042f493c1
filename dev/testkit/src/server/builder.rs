//! Configures and starts a server.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

#[cfg(doc)]
use super::RedisServer;
#[cfg(feature = "full")]
use crate::Authority;
use crate::Identity;

/// Options of a server that is about to start. Made by [`RedisServer::builder`].
#[derive(Debug, Clone)]
#[must_use = "a builder starts nothing by itself"]
pub struct ServerBuilder {
    pub(super) binary: PathBuf,
    pub(super) append_only: bool,
    pub(super) own_clock: bool,
    /// Chooses each address on which the server listens.
    pub(super) free_address: fn() -> SocketAddr,
    pub(super) password: Option<String>,
    pub(super) tls: Option<(Identity, PathBuf)>,
    pub(super) lines: Vec<String>,
    pub(super) arguments: Vec<OsString>,
}

impl ServerBuilder {
    pub(super) fn new() -> Self {
        Self {
            binary: super::version::default_binary(),
            append_only: false,
            own_clock: false,
            free_address: crate::free_address,
            password: None,
            tls: None,
            lines: Vec::new(),
            arguments: Vec::new(),
        }
    }

    /// Uses this server program instead of `LOCKKEEPER_REDIS_SERVER` or the `redis-server` of the path.
    pub fn binary(mut self, binary: impl Into<PathBuf>) -> Self {
        self.binary = binary.into();
        self
    }

    /// Enables the append-only file for [`RedisServer::restart`] and [`RedisServer::append_only_commands`].
    ///
    /// The file is synced every second, which survives the death of the server but not of the machine.
    pub fn append_only(mut self) -> Self {
        self.append_only = true;
        self
    }

    /// Gives the server a wall clock that [`RedisServer::set_clock`] can shift. Needs Linux and a C compiler.
    pub fn own_clock(mut self) -> Self {
        self.own_clock = true;
        self
    }

    /// Sets the password of the default user; the server's addresses and [`RedisServer::connection`] carry it.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Opens a TLS port that presents `identity` and trusts `authority`.
    ///
    /// Client certificates are required, unless disabled by `config("tls-auth-clients", "no")`.
    #[cfg(feature = "full")]
    pub fn tls(mut self, identity: &Identity, authority: &Authority) -> Self {
        self.tls = Some((identity.clone(), authority.file().to_owned()));
        self
    }

    /// Makes the server a cluster node, which has no slots yet.
    pub fn cluster_node(mut self) -> Self {
        self.free_address = crate::port::free_cluster_address;
        self.config("cluster-enabled", "yes")
    }

    /// Like [`tls`](Self::tls), for a cluster node. Nodes use TLS between them and announce their TLS ports.
    #[cfg(feature = "full")]
    pub fn tls_cluster(self, identity: &Identity, authority: &Authority) -> Self {
        self.tls(identity, authority)
            .config("tls-cluster", "yes")
            .config("tls-replication", "yes")
    }

    /// Adds a user with [ACL rules](super::acl_rules): `user("bob", "on >secret ~lock:* +@all")`.
    pub fn user(self, name: &str, rules: &str) -> Self {
        self.config("user", &format!("{name} {}", super::acl_rules(rules).join(" ")))
    }

    /// Limits the memory for data, in bytes.
    pub fn max_memory(self, bytes: u64) -> Self {
        self.config("maxmemory", &bytes.to_string())
    }

    /// Adds one line of the configuration file, such as `config("maxmemory-policy", "noeviction")`.
    pub fn config(mut self, name: &str, value: &str) -> Self {
        self.lines.push(format!("{name} {value}"));
        self
    }

    /// Adds an argument to the command line, behind the configuration file.
    pub fn argument(mut self, argument: impl Into<OsString>) -> Self {
        self.arguments.push(argument.into());
        self
    }
}
