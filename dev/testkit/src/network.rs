//! Makes the kernel drop packets, in a private network namespace that `.ci/packets` provides.
//!
//! A proxy that holds traffic back still acknowledges it, so it cannot show what the kernel does with a silent socket.
//!
//! All packets cross the loopback interface, and nftables drops them as they arrive, so the sender notices nothing.
//! The processes share one address. To tell them apart, each server runs with a group id of its own. A connection that
//! a server has opened is a *peer's*, and all others are *clients'*.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, parent_id};
use std::process::Command;
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::unistd::Gid;

const ADVICE: &str = "this test changes the network, and needs namespaces of its own: run it with .ci/packets";

/// Completed once this process has proved that its namespace is private.
static ENTERED: Once = Once::new();

/// Numbers the servers' groups and the tests' tables.
static NEXT_ID: AtomicU32 = AtomicU32::new(100_000);

/// The packet filter of one test. Its rules name the test's own servers, so tests can run side by side.
#[derive(Debug)]
pub struct Network {
    table: String,
}

impl Network {
    /// Adds a filter that drops nothing yet. Call this before starting any server.
    ///
    /// # Panics
    ///
    /// Unless this process was started in a new network namespace, so that no rule reaches the machine's firewall.
    #[must_use]
    pub fn private() -> Self {
        ENTERED.call_once(|| {
            assert_namespace_is_new();
            run("ip", &["link", "set", "lo", "up"]);
        });

        let table = format!("test{}", NEXT_ID.fetch_add(1, Ordering::Relaxed));
        let network = Self { table };
        network.heal();
        network
    }

    /// Drops all packets between these servers and their clients.
    pub fn cut_clients(&self, servers: &[SocketAddr]) {
        self.drop_client_packets(servers, "");
    }

    /// Drops this share of the packets between these servers and their clients, at random and in each direction.
    pub fn lose_client_packets(&self, servers: &[SocketAddr], percent: u8) {
        self.drop_client_packets(servers, &format!("numgen random mod 100 < {percent}"));
    }

    /// Silences the open connections to these servers, like a NAT that has forgotten them. New ones work.
    pub fn cut_open_connections(&self, servers: &[SocketAddr]) {
        self.cut_clients(&self.connections_to(servers));
    }

    /// Drops all packets between a server's process and its peers. Clients still reach it.
    pub fn isolate(&self, pid: u32) {
        let group = group_of(pid);

        // Only an outgoing packet shows its process, so it marks its connection for both directions.
        self.add_rule("sent", &format!("meta skgid {group} ct mark != 0 ct mark set {group}"));
        self.add_rule("peers", &format!("ct mark {group} drop"));
    }

    /// Drops all packets between the servers of one side and those of the other. Clients still reach both.
    ///
    /// Each server is given as its process id and its port. That does not cut the bus of a cluster.
    pub fn separate(&self, one: &[(u32, u16)], other: &[(u32, u16)]) {
        let mark = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        for (from, to) in [(one, other), (other, one)] {
            let groups: Vec<_> = from.iter().map(|(pid, _)| group_of(*pid).to_string()).collect();
            let ports: Vec<_> = to.iter().map(|(_, port)| port.to_string()).collect();
            let crosses = format!(
                "meta skgid {{ {} }} tcp dport {{ {} }}",
                groups.join(", "),
                ports.join(", ")
            );
            self.add_rule("sent", &format!("{crosses} ct mark set {mark}"));
        }
        self.add_rule("peers", &format!("ct mark {mark} drop"));
    }

    /// Stops dropping packets.
    pub fn heal(&self) {
        self.replace_rules("");
    }

    /// Stops dropping packets, and from the same moment counts the connections that `server` accepts.
    pub fn heal_and_count_connections(&self, server: SocketAddr) {
        let accepts = format!("tcp sport {} tcp flags & syn == syn", server.port());
        self.replace_rules(&format!("add rule ip {} sent {accepts} counter", self.table));
    }

    /// The count since [`heal_and_count_connections`](Self::heal_and_count_connections).
    #[must_use]
    pub fn counted_connections(&self) -> u64 {
        let rules = run("nft", &["list", "table", "ip", &self.table]);
        let count = rules.split_whitespace().skip_while(|word| *word != "packets").nth(1);
        count.and_then(|count| count.parse().ok()).expect("a counter")
    }

    /// Leaves only the rules that tell the peers' connections from the clients', and then runs a `further` command.
    fn replace_rules(&self, further: &str) {
        let table = &self.table;
        let clients = Gid::effective();
        let rules = format!(
            "add table ip {table}
            flush table ip {table}
            add chain ip {table} sent {{ type filter hook output priority 0; }}
            add chain ip {table} arrived {{ type filter hook input priority 0; }}
            add chain ip {table} peers
            add rule ip {table} sent tcp flags == syn meta skgid != {clients} ct mark 0 ct mark set 1
            add rule ip {table} arrived ct mark != 0 goto peers
            {further}"
        );
        run("nft", &[&rules]);
    }

    /// The other end of each connection that these servers take for open.
    #[must_use]
    pub fn connections_to(&self, servers: &[SocketAddr]) -> Vec<SocketAddr> {
        let list = |server| run("ss", &["-Htn", "state", "established", &format!("src {server}")]);
        let lines: String = servers.iter().map(list).collect();
        let other_end = |line: &str| line.split_whitespace().last()?.parse().ok();
        lines.lines().map(|line| other_end(line).expect("an address")).collect()
    }

    /// Drops the packets from and to these addresses that meet an nftables condition.
    fn drop_client_packets(&self, addresses: &[SocketAddr], condition: &str) {
        let pairs: Vec<_> = addresses
            .iter()
            .map(|at| format!("{} . {}", at.ip(), at.port()))
            .collect();
        let pairs = pairs.join(", ");
        for end in ["ip saddr . tcp sport", "ip daddr . tcp dport"] {
            self.add_rule("arrived", &format!("{end} {{ {pairs} }} {condition} drop"));
        }
    }

    fn add_rule(&self, chain: &str, rule: &str) {
        run("nft", &[&format!("add rule ip {} {chain} {rule}", self.table)]);
    }
}

/// Whether this process has a [`Network`].
pub(crate) fn is_private() -> bool {
    ENTERED.is_completed()
}

/// Gives a server the group by which a [`Network`] recognises it. Does nothing if there is none.
pub(crate) fn give_own_group(server: &mut Command) {
    if is_private() {
        server.gid(NEXT_ID.fetch_add(1, Ordering::Relaxed));
    }
}

fn group_of(pid: u32) -> u32 {
    fs::metadata(format!("/proc/{pid}")).expect("the server runs").gid()
}

/// A new namespace differs from that of the process which started this one, and none of its interfaces is up.
fn assert_namespace_is_new() {
    assert_own_namespace("net");
    assert!(run("ip", &["link", "show", "up"]).is_empty(), "{ADVICE}");
}

/// Asserts that this process does not share this kind of namespace with the one that started it.
pub(crate) fn assert_own_namespace(kind: &str) {
    let own = fs::read_link(format!("/proc/self/ns/{kind}")).expect(ADVICE);
    let parents = fs::read_link(format!("/proc/{}/ns/{kind}", parent_id())).expect(ADVICE);
    assert!(own != parents, "{ADVICE}");
}

/// Returns what a program prints, and panics if it fails.
pub(crate) fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    match output {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).into_owned(),
        failure => panic!("{program} {arguments:?}: {failure:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "run it with .ci/packets"]
    fn the_namespace_of_an_ordinary_test_is_rejected() {
        assert_namespace_is_new();
    }
}
