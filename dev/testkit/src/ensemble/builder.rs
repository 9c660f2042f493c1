//! Options for an ensemble, and the command lines that they become.

use std::env;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::member::{Member, relayed};
use super::{Ensemble, Store};
use crate::environment::isolated_command;
use crate::programs::stores_folder;
use crate::{Authority, Identity, network};

/// Options for an [`Ensemble`].
#[derive(Clone, Debug)]
#[must_use]
pub struct EnsembleBuilder {
    pub(super) store: Store,
    pub(super) members: usize,
    pub(super) tls: Option<(Identity, PathBuf)>,
    tick: Option<Duration>,
    client_certificates: bool,
    durable: bool,
    options: Vec<(String, String)>,
}

impl EnsembleBuilder {
    pub(super) fn new(store: Store) -> Self {
        Self {
            store,
            members: 1,
            tls: None,
            tick: None,
            client_certificates: false,
            durable: false,
            options: Vec::new(),
        }
    }

    /// Sets the number of servers. The default is one.
    pub fn members(mut self, members: usize) -> Self {
        self.members = members;
        self
    }

    /// Sets ZooKeeper's `tickTime` or etcd's heartbeat interval.
    ///
    /// | | default | shortest session | a silent leader is replaced after |
    /// |---|---|---|---|
    /// | ZooKeeper | 100 ms | 2 ticks | 100 ticks, or the option `syncLimit` |
    /// | etcd | 50 ms alone, otherwise 200 ms | 15 ticks, rounded up to seconds | 10 to 20 ticks |
    pub fn tick(mut self, tick: Duration) -> Self {
        self.tick = Some(tick);
        self
    }

    /// Serves clients over TLS, with this certificate.
    pub fn tls(mut self, identity: &Identity, authority: &Authority) -> Self {
        self.tls = Some((identity.clone(), authority.file().to_owned()));
        self
    }

    /// Requires each TLS client to show a certificate of the authority.
    pub fn client_certificates(mut self) -> Self {
        self.client_certificates = true;
        self
    }

    /// Runs as in production, for benchmarks: with `fsync`, an optimizing JVM, and no relays between the members.
    pub fn durable(mut self) -> Self {
        self.durable = true;
        self
    }

    /// Adds or overrides a setting: etcd's flag `--name=value`, or the line `name=value` in `zoo.cfg`.
    ///
    /// For ZooKeeper, a name that starts with `-D` sets a property of the JVM.
    pub fn option(mut self, name: &str, value: impl ToString) -> Self {
        self.options.push((name.to_owned(), value.to_string()));
        self
    }

    /// Starts the servers, and waits until each serves clients.
    ///
    /// # Panics
    ///
    /// If a server does not start, with its log or with advice on installing it.
    pub async fn start(self) -> Ensemble {
        crate::lanes::before_a_server_starts(|| self.store.is_available());
        let ensemble = Ensemble::launch(self);
        ensemble.ready().await;
        ensemble
    }

    /// In a [`Network`](crate::Network), the kernel isolates a member, and relays would acknowledge its packets.
    pub(super) fn has_relays(&self) -> bool {
        self.members > 1 && !self.durable && !network::is_private()
    }

    /// The address at which the other members reach a member's listener.
    pub(super) fn advertised(&self, listener: SocketAddr) -> SocketAddr {
        if self.has_relays() { relayed(listener) } else { listener }
    }

    pub(super) fn command(&self, members: &[Member], index: usize) -> Command {
        match self.store {
            Store::Etcd => self.etcd(members, index),
            Store::ZooKeeper => self.zookeeper(members, index),
        }
    }

    fn etcd(&self, members: &[Member], index: usize) -> Command {
        let own = &members[index];
        let default_tick_ms = if members.len() == 1 { 50 } else { 200 };
        let tick_ms = self.tick.map_or(default_tick_ms, |tick| tick.as_millis());
        let peer_url = |index: usize| format!("http://{}", self.advertised(members[index].peer));
        let cluster: Vec<_> = (0..members.len())
            .map(|index| format!("member{index}={}", peer_url(index)))
            .collect();

        let mut client_urls = format!("http://{}", own.plain);
        let mut command = isolated_command(etcd_program());
        if let Some((identity, authority)) = &self.tls {
            client_urls += &format!(",https://{}", own.secure);
            command.arg("--cert-file").arg(identity.certificate());
            command.arg("--key-file").arg(identity.key());
            if self.client_certificates {
                command.args(["--client-cert-auth", "--trusted-ca-file"]).arg(authority);
            }
        }

        command.args(["--data-dir=data", "--logger=zap", "--log-level=warn", "--pre-vote"]);
        command.args([
            format!("--name=member{index}"),
            format!("--listen-client-urls={client_urls}"),
            format!("--advertise-client-urls={client_urls}"),
            format!("--listen-peer-urls=http://{}", own.peer),
            format!("--initial-advertise-peer-urls={}", peer_url(index)),
            format!("--initial-cluster={}", cluster.join(",")),
            format!("--heartbeat-interval={tick_ms}"),
            format!("--election-timeout={}", 10 * tick_ms),
            format!("--unsafe-no-fsync={}", !self.durable),
        ]);
        command.args(self.options.iter().map(|(name, value)| format!("--{name}={value}")));

        // etcd 3.4 refuses to start on Arm without this.
        if cfg!(target_arch = "aarch64") {
            command.env("ETCD_UNSUPPORTED_ARCH", "arm64");
        }
        command
    }

    fn zookeeper(&self, members: &[Member], index: usize) -> Command {
        let own = &members[index];
        let write = |name, text: String| fs::write(own.folder().join(name), text).expect("the folder is writable");

        let mut command = java();
        command.args([
            "-XX:-UsePerfData",
            "-Djava.net.preferIPv4Stack=true",
            "-Djdk.net.hosts.file=hosts",
            "-Dzookeeper.jmx.log4j.disable=true",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        ]);

        let mut settings = format!(
            "dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={}\ntickTime={}\ninitLimit=40\nsyncLimit=100\n\
             maxSessionTimeout=3600000\nmaxClientCnxns=0\nadmin.enableServer=false\n4lw.commands.whitelist=*\n",
            own.folder().display(),
            own.plain.port(),
            self.tick.map_or(100, |tick| tick.as_millis()),
        );

        if !self.durable {
            command.args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
            // Without the last setting, a member that was cut off for a while waits up to a minute before it rejoins.
            settings += "forceSync=no\npreAllocSize=1024\nfastleader.maxNotificationInterval=500\n";
        }

        // The members tell each other their addresses, so all need the same list. Each resolves its own name to its
        // listener, and the other names to the relays.
        let mut hosts = String::from("127.0.0.1 localhost\n");
        for (other, member) in members.iter().enumerate().filter(|_| members.len() > 1) {
            let address = if other == index {
                member.peer
            } else {
                self.advertised(member.peer)
            };
            hosts += &format!("{} member{other}\n", address.ip());
            settings += &format!(
                "server.{}=member{other}:{}:{}\n",
                other + 1,
                member.peer.port(),
                member.election.port()
            );
        }

        if let Some((identity, authority)) = &self.tls {
            let read = |file| fs::read_to_string(file).expect("the identity's files exist");
            write("identity.pem", read(identity.key()) + &read(identity.certificate()));
            settings += &format!(
                "secureClientPortAddress=127.0.0.1\nsecureClientPort={}\n\
                 serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
                 ssl.keyStore.location=identity.pem\nssl.trustStore.location={}\n\
                 ssl.hostnameVerification=false\nssl.clientAuth={}\n",
                own.secure.port(),
                authority.display(),
                if self.client_certificates { "need" } else { "none" },
            );
        }

        for (name, value) in &self.options {
            if name.starts_with("-D") {
                command.arg(format!("{name}={value}"));
            } else {
                settings += &format!("{name}={value}\n");
            }
        }

        write("hosts", hosts);
        write("myid", (index + 1).to_string());
        write("zoo.cfg", settings);

        command.arg("-cp").arg(installed("zookeeper").join("*"));
        command.args(["org.apache.zookeeper.server.quorum.QuorumPeerMain", "./zoo.cfg"]);
        command
    }
}

pub(super) fn java() -> Command {
    isolated_command(env::var_os("JAVA_HOME").map_or("java".into(), |home| Path::new(&home).join("bin/java")))
}

pub(super) fn etcd_program() -> PathBuf {
    env::var_os("LOCKKEEPER_ETCD").map_or_else(|| installed("etcd"), PathBuf::from)
}

/// The path of a program or folder that `.ci/stores` installs.
pub(super) fn installed(name: &str) -> PathBuf {
    let path = stores_folder().join(name);
    assert!(
        path.exists(),
        "{} is missing: run .ci/stores to install it",
        path.display()
    );
    path
}
