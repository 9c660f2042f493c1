//! Configures and starts a replicated group.

use std::net::SocketAddr;
use std::time::Duration;

use super::{MASTER_NAME, ReplicatedGroup};
use crate::server::ServerBuilder;
#[cfg(feature = "full")]
use crate::{Authority, Identity};
use crate::{Proxy, RedisServer, delayed};

/// Options of a group that is about to start. Made by [`ReplicatedGroup::builder`].
#[derive(Debug, Clone)]
#[must_use = "a builder starts nothing by itself"]
pub struct GroupBuilder {
    replicas: usize,
    sentinels: usize,
    down_after: Duration,
    failover_timeout: Duration,
    proxied_links: bool,
    master_delay: Option<Duration>,
    password: Option<String>,
    sentinel_password: Option<String>,
    lines: Vec<(String, String)>,
    append_only: bool,
    own_clocks: bool,
    announces_names: bool,
    /// Options shared by nodes and sentinels.
    all: ServerBuilder,
}

impl GroupBuilder {
    pub(super) fn new() -> Self {
        Self {
            replicas: 2,
            sentinels: 3,
            down_after: Duration::from_millis(1500),
            failover_timeout: Duration::from_secs(10),
            proxied_links: false,
            master_delay: None,
            password: None,
            sentinel_password: None,
            lines: Vec::new(),
            append_only: false,
            own_clocks: false,
            announces_names: false,
            all: RedisServer::builder(),
        }
    }

    /// Sets the number of replicas. Default: 2.
    pub fn replicas(mut self, count: usize) -> Self {
        self.replicas = count;
        self
    }

    /// Sets the number of sentinels, which may be 0. A failover needs a majority of them. Default: 3.
    pub fn sentinels(mut self, count: usize) -> Self {
        self.sentinels = count;
        self
    }

    /// Sets the sentinels' `down-after-milliseconds`. Default: 1.5 seconds.
    ///
    /// Below one second, sentinels mark a new master as down before contacting it, and fail over again.
    pub fn down_after(mut self, silence: Duration) -> Self {
        self.down_after = silence;
        self
    }

    /// Sets the sentinels' `failover-timeout`. Default: 10 seconds.
    ///
    /// It spaces out repeated failovers. After this time, sentinels also point a [proxied](Self::proxied_links) replica
    /// directly at the master.
    pub fn failover_timeout(mut self, timeout: Duration) -> Self {
        self.failover_timeout = timeout;
        self
    }

    /// Lets each replica reach the first master through a proxy, so that [`ReplicatedGroup::cut_link`] can cut it off.
    pub fn proxied_links(mut self) -> Self {
        self.proxied_links = true;
        self
    }

    /// Puts the first master behind a [relay](delayed) that adds `delay` to each round trip.
    ///
    /// The replicas and the sentinels use the relay's address, and so does each client that asks the sentinels.
    /// [`ReplicatedGroup::named_master`] does not recognise that address.
    pub fn distant_master(mut self, delay: Duration) -> Self {
        self.master_delay = Some(delay);
        self
    }

    /// The password of the master and the replicas.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// The password of the sentinels.
    pub fn sentinel_password(mut self, password: impl Into<String>) -> Self {
        self.sentinel_password = Some(password.into());
        self
    }

    /// Enables TLS as in [`ServerBuilder::tls`], also between the servers. Sentinels announce the TLS ports.
    #[cfg(feature = "full")]
    pub fn tls(mut self, identity: &Identity, authority: &Authority) -> Self {
        self.all = self.all.tls(identity, authority).config("tls-replication", "yes");
        self
    }

    /// Gives the master and each replica an [append-only file](ServerBuilder::append_only).
    pub fn append_only(mut self) -> Self {
        self.append_only = true;
        self
    }

    /// Gives the master and each replica a [clock of its own](ServerBuilder::own_clock).
    pub fn own_clocks(mut self) -> Self {
        self.own_clocks = true;
        self
    }

    /// Makes the sentinels announce a promoted replica by this name, which must resolve to the loopback address.
    pub fn announce_host(mut self, name: &str) -> Self {
        self.announces_names = true;
        self.config("replica-announce-ip", name)
    }

    /// Adds a line to the configuration of the master and of each replica.
    pub fn config(mut self, name: &str, value: &str) -> Self {
        self.lines.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Starts everything, and returns when the replicas have their data and the sentinels know of each other.
    ///
    /// # Panics
    ///
    /// If a server does not start, or the group does not form.
    pub async fn start(self) -> ReplicatedGroup {
        let master = self.node().start();
        let direct = master.address_for_peers();
        let announced = self.master_delay.map_or(direct, |delay| delayed(direct, delay));

        let mut links = Vec::new();
        let mut nodes = vec![master];
        for _ in 0..self.replicas {
            let upstream = if self.proxied_links {
                let link = Proxy::start(nodes[0].address());
                let address = link.address();
                links.push(link);
                address
            } else {
                announced
            };
            let source = format!("{} {}", upstream.ip(), upstream.port());
            nodes.push(self.node().config("replicaof", &source).start());
        }

        let sentinels = (0..self.sentinels).map(|_| self.sentinel(announced)).collect();
        let group = ReplicatedGroup {
            nodes,
            sentinels,
            links,
        };
        group.wait_until_formed().await;
        group
    }

    fn node(&self) -> ServerBuilder {
        let mut builder = self
            .all
            .clone()
            .config("repl-diskless-sync-delay", "0")
            .config("repl-backlog-size", "1mb");

        if let Some(password) = &self.password {
            builder = builder.password(password).config("masterauth", password);
        }
        if self.append_only {
            builder = builder.append_only();
        }
        if self.own_clocks {
            builder = builder.own_clock();
        }
        for (name, value) in &self.lines {
            builder = builder.config(name, value);
        }
        builder
    }

    fn sentinel(&self, master: SocketAddr) -> RedisServer {
        let quorum = self.sentinels / 2 + 1;
        let of_master = |setting: &str, value: &str| format!("{setting} {MASTER_NAME} {value}");
        let milliseconds = |span: Duration| span.as_millis().to_string();

        let mut builder = self.all.clone().argument("--sentinel").config(
            "sentinel",
            &format!("monitor {MASTER_NAME} {} {} {quorum}", master.ip(), master.port()),
        );
        let down_after = of_master("down-after-milliseconds", &milliseconds(self.down_after));
        let failover_timeout = of_master("failover-timeout", &milliseconds(self.failover_timeout));
        builder = builder
            .config("sentinel", &down_after)
            .config("sentinel", &failover_timeout)
            .config("sentinel", &of_master("parallel-syncs", "8"));

        if let Some(password) = &self.password {
            builder = builder.config("sentinel", &of_master("auth-pass", password));
        }
        if self.announces_names {
            builder = builder
                .config("sentinel", "resolve-hostnames yes")
                .config("sentinel", "announce-hostnames yes");
        }
        if let Some(password) = &self.sentinel_password {
            // A sentinel also logs in to the others with its own password.
            builder = builder.password(password);
        }
        builder.start()
    }
}
