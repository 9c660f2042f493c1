//! etcd and ZooKeeper servers that a test can kill, freeze and cut off from each other.
//!
//! `.ci/stores` installs them into the folder `LOCKKEEPER_STORES`. `LOCKKEEPER_ETCD` names another etcd program.

mod builder;
mod lossy;
mod member;

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;

pub use builder::EnsembleBuilder;
pub(crate) use lossy::Framing;
pub use lossy::LossyRelay;
use member::Member;

use crate::environment::isolated_command;
use crate::programs::stores_folder;
use crate::skip::is_available;
use crate::{Process, Relay, free_address, real_time, signal, wait_until};

/// Timeout for starting and for electing a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A kind of consensus store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Store {
    /// etcd.
    Etcd,
    /// Apache ZooKeeper.
    ZooKeeper,
}

impl Store {
    /// Both of them.
    pub const ALL: [Self; 2] = [Self::Etcd, Self::ZooKeeper];

    /// Whether its server is installed. See [`is_available`] for what happens if not.
    #[must_use]
    pub fn is_available(self) -> bool {
        static HAS_JAVA: LazyLock<bool> = LazyLock::new(|| {
            let output = builder::java().arg("-version").output();
            output.is_ok_and(|output| output.status.success())
        });
        let has = |name| stores_folder().join(name).exists();
        match self {
            Self::Etcd => is_available("etcd", has("etcd") && has("etcdctl")),
            Self::ZooKeeper => is_available("ZooKeeper", has("zookeeper") && *HAS_JAVA),
        }
    }

    /// The URL scheme without TLS.
    #[must_use]
    pub fn scheme(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ZooKeeper => "zookeeper",
        }
    }
}

/// The version of the etcd that the tests start, as major, minor and patch.
#[must_use]
pub fn etcd_version() -> [u32; 3] {
    let output = isolated_command(builder::etcd_program())
        .arg("--version")
        .env("ETCD_UNSUPPORTED_ARCH", "arm64")
        .output();

    let text = String::from_utf8(output.expect("etcd runs").stdout).expect("text");
    let (_, version) = text.split_once("etcd Version: ").expect("a version");
    let mut numbers = version.split(['.', '-', '\n']).flat_map(str::parse);
    [(); 3].map(|()| numbers.next().expect("three numbers"))
}

/// One or more servers of a store, numbered from zero. Dropping it kills them and removes their files.
#[derive(Debug)]
pub struct Ensemble {
    builder: EnsembleBuilder,
    members: Vec<Member>,
}

impl Ensemble {
    /// Starts `members` servers with the default options. See [`EnsembleBuilder::start`].
    pub async fn start(store: Store, members: usize) -> Self {
        Self::builder(store).members(members).start().await
    }

    /// Options for an ensemble to start.
    pub fn builder(store: Store) -> EnsembleBuilder {
        EnsembleBuilder::new(store)
    }

    /// The single server that all tests of this process share. Use [`fresh_url`](Self::fresh_url), and do not harm it.
    pub async fn shared(store: Store) -> &'static Self {
        static SHARED: [OnceCell<Ensemble>; 2] = [const { OnceCell::const_new() }; 2];
        SHARED[store as usize].get_or_init(|| Self::start(store, 1)).await
    }

    /// Like [`shared`](Self::shared), with three members.
    pub async fn shared_three(store: Store) -> &'static Self {
        static SHARED: [OnceCell<Ensemble>; 2] = [const { OnceCell::const_new() }; 2];
        SHARED[store as usize].get_or_init(|| Self::start(store, 3)).await
    }

    fn launch(builder: EnsembleBuilder) -> Self {
        let members = (0..builder.members)
            .map(|_| Member::new(builder.has_relays()))
            .collect();
        let ensemble = Self { builder, members };
        for index in 0..ensemble.members.len() {
            ensemble.spawn(index);
        }
        ensemble
    }

    fn spawn(&self, index: usize) {
        let mut command = self.builder.command(&self.members, index);
        if let Err(error) = self.members[index].spawn(&mut command) {
            panic!(
                "{:?} did not start: {error}; run .ci/stores to install it",
                command.get_program()
            );
        }
    }

    /// Which store this is.
    #[must_use]
    pub fn store(&self) -> Store {
        self.builder.store
    }

    /// A member's address for clients, which speaks TLS if the ensemble has a certificate.
    #[must_use]
    pub fn address(&self, index: usize) -> SocketAddr {
        let member = &self.members[index];
        if self.builder.tls.is_some() {
            member.secure
        } else {
            member.plain
        }
    }

    /// The process id of a running member.
    #[must_use]
    pub fn pid(&self, index: usize) -> u32 {
        let condition = self.members[index].condition();
        condition.running.as_ref().expect("the member runs").child.id()
    }

    /// The addresses of all members.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        (0..self.members.len()).map(|index| self.address(index)).collect()
    }

    /// The URL of all members, without a path or parameters: `etcd://a,b,c`, or `etcds://a,b,c` with TLS.
    #[must_use]
    pub fn url(&self) -> String {
        self.url_of(&self.addresses())
    }

    /// Like [`url`](Self::url), with these members or relays.
    #[must_use]
    pub fn url_of(&self, addresses: &[SocketAddr]) -> String {
        let secure = if self.builder.tls.is_some() { "s" } else { "" };
        format!("{}{secure}://{}", self.store().scheme(), joined(addresses.iter()))
    }

    /// Like [`url`](Self::url), with a [`fresh_root`](Self::fresh_root) as its path.
    #[must_use]
    pub fn fresh_url(&self) -> String {
        self.url() + &self.fresh_root()
    }

    /// A path that no other caller gets, such as `/test-7`.
    #[must_use]
    pub fn fresh_root(&self) -> String {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        format!("/test-{}", NEXT.fetch_add(1, Ordering::Relaxed))
    }

    /// Starts a relay for clients in front of a member.
    #[must_use]
    pub fn relay(&self, index: usize) -> Relay {
        Relay::start(self.address(index))
    }

    /// Starts a relay in front of a member that can lose one reply. It runs on the caller's runtime.
    pub async fn lossy_relay(&self, index: usize) -> LossyRelay {
        let framing = match self.store() {
            Store::Etcd => Framing::Http2,
            Store::ZooKeeper => Framing::ZooKeeper,
        };
        LossyRelay::start(framing, self.address(index)).await
    }

    /// Starts etcd's gRPC proxy in front of a member. Returns its address, and its process.
    pub async fn grpc_proxy(&self, index: usize) -> (SocketAddr, Process) {
        let address = free_address();
        let member = &self.members[index];

        let mut command = isolated_command(builder::etcd_program());
        command
            .env("ETCD_UNSUPPORTED_ARCH", "arm64")
            .current_dir(member.folder());
        command.args(["grpc-proxy", "start", &format!("--listen-addr={address}")]);
        command.arg(format!("--endpoints={}", member.plain));
        command.stderr(Stdio::null());

        let process = Process::from_command(command).expect("etcd runs");
        let listens = async || std::net::TcpStream::connect(address).is_ok();
        wait_until("the proxy", READY_TIMEOUT, listens).await;
        (address, process)
    }

    /// An `etcdctl` command for all members. It uses ports without TLS.
    #[must_use]
    pub fn etcdctl(&self) -> Command {
        let mut command = isolated_command(builder::installed("etcdctl"));
        command.arg(format!(
            "--endpoints={}",
            joined(self.members.iter().map(|member| &member.plain))
        ));
        command
    }

    /// Returns a member's reply to a four-letter word (ZooKeeper) or an HTTP/1.0 request (etcd).
    pub async fn ask(&self, index: usize, request: &str) -> String {
        self.members[index].ask(request).await.expect("the member replies")
    }

    /// Waits until all members that are not killed, frozen or isolated serve clients, and returns their leader.
    ///
    /// # Panics
    ///
    /// If they elect none in time, with their logs.
    pub async fn leader(&self) -> usize {
        let start = Instant::now();
        while start.elapsed() < READY_TIMEOUT {
            if let Some(leader) = self.agreed_leader().await {
                return leader;
            }
            real_time::sleep(POLL_INTERVAL).await;
        }

        let logs: Vec<_> = self.members.iter().map(Member::log).collect();
        panic!("no leader after {READY_TIMEOUT:?}:\n{}", logs.join("\n----\n"));
    }

    async fn agreed_leader(&self) -> Option<usize> {
        let mut leaders = Vec::new();
        for index in self.unharmed() {
            if self.members[index].leads(self.store()).await? {
                leaders.push(index);
            }
            // The port for TLS opens last.
            std::net::TcpStream::connect(self.address(index)).ok()?;
        }

        if let [leader] = leaders[..] { Some(leader) } else { None }
    }

    fn unharmed(&self) -> Vec<usize> {
        (0..self.members.len())
            .filter(|index| self.members[*index].is_unharmed())
            .collect()
    }

    /// Waits for a leader, if enough members are there to elect one.
    async fn ready(&self) {
        if self.unharmed().len() > self.members.len() / 2 {
            self.leader().await;
        }
    }

    /// Kills a member (`SIGKILL`). Its data stays.
    pub fn kill(&self, index: usize) {
        let mut condition = self.members[index].condition();
        condition.running = None;
        condition.frozen = false;
    }

    /// Kills a member if it runs, and starts it with its data. Waits until it serves, if there is a majority.
    pub async fn restart(&self, index: usize) {
        self.kill(index);
        self.spawn(index);
        self.apply_partition();
        self.ready().await;
    }

    /// Adds a member with new ports to a running etcd cluster, and returns its index once it serves.
    ///
    /// # Panics
    ///
    /// If the cluster refuses the member.
    pub async fn add_etcd_member(&mut self) -> usize {
        let index = self.members.len();
        let member = Member::new(self.builder.has_relays());
        let peer_urls = format!("--peer-urls=http://{}", self.builder.advertised(member.peer));
        let mut adding = self.etcdctl();
        adding.args(["member", "add", &format!("member{index}"), &peer_urls]);
        let output = adding.output().expect("etcdctl runs");
        assert!(output.status.success(), "{output:?}");

        self.members.push(member);
        self.builder = self.builder.clone().option("initial-cluster-state", "existing");
        self.restart(index).await;
        index
    }

    /// Copies the data of a running member, as a snapshot of its disk would.
    pub fn back_up(&self, index: usize) {
        self.freeze(index);
        self.members[index].copy_folder(self.data_folder(), "backup");
        self.thaw(index);
    }

    /// Like [`restart`](Self::restart), with the data of the last [`back_up`](Self::back_up).
    pub async fn restore(&self, index: usize) {
        self.kill(index);
        self.members[index].copy_folder("backup", self.data_folder());
        self.restart(index).await;
    }

    /// Restarts a single ZooKeeper server, as if the existing node `path` had already had `created` children.
    pub async fn restart_with_counter(&self, path: &str, created: i32) {
        let modules = builder::java().arg("--list-modules").output().expect("Java runs");
        let has_compiler = String::from_utf8_lossy(&modules.stdout).contains("jdk.compiler");
        crate::lanes::before_a_server_starts(|| is_available("Java's compiler", has_compiler));

        self.kill(0);
        let folder = self.members[0].folder();
        let source = folder.join("SetCounter.java");
        std::fs::write(&source, include_str!("SetCounter.java")).expect("the folder is writable");

        let mut java = builder::java();
        java.arg("-cp").arg(builder::installed("zookeeper").join("*"));
        java.arg(source).arg(folder).args([path, &created.to_string()]);
        let output = java.output().expect("Java runs");
        assert!(output.status.success(), "{output:?}");

        self.restart(0).await;
    }

    fn data_folder(&self) -> &'static str {
        match self.store() {
            Store::Etcd => "data",
            Store::ZooKeeper => "version-2",
        }
    }

    /// Freezes a running member (`SIGSTOP`). Its connections stay open.
    pub fn freeze(&self, index: usize) {
        let mut condition = self.members[index].condition();
        signal::freeze(&condition.running.as_ref().expect("the member runs").child);
        condition.frozen = true;
    }

    /// Resumes a frozen member.
    pub fn thaw(&self, index: usize) {
        let mut condition = self.members[index].condition();
        signal::thaw(&condition.running.as_ref().expect("the member runs").child);
        condition.frozen = false;
    }

    /// Silences all connections between a member and the others. Clients still reach it.
    pub fn isolate(&self, index: usize) {
        assert!(
            self.builder.has_relays(),
            "a single or durable server cannot be isolated"
        );
        self.members[index].condition().isolated = true;
        self.apply_partition();
    }

    /// Ends every isolation. What the members sent meanwhile arrives late.
    pub fn heal(&self) {
        for member in &self.members {
            member.condition().isolated = false;
        }
        self.apply_partition();
    }

    /// Holds the connections to each isolated member, and those that its process opens to the others.
    fn apply_partition(&self) {
        let isolated_processes: Vec<_> = self
            .members
            .iter()
            .map(Member::condition)
            .filter(|condition| condition.isolated)
            .filter_map(|condition| Some(condition.running.as_ref()?.child.id()))
            .collect();

        for member in &self.members {
            for relay in &member.relays {
                relay.partition(member.condition().isolated, &isolated_processes);
            }
        }
    }
}

fn joined<'a>(addresses: impl Iterator<Item = &'a SocketAddr>) -> String {
    addresses.map(SocketAddr::to_string).collect::<Vec<_>>().join(",")
}
