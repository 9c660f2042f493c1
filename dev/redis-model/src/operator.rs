//! What an operator can do to the servers and ask of them. The operator's own connections meet no fault.

use std::time::Duration;

use crate::RedisWorld;
use crate::address::{NodeId, ProcessId};
use crate::cluster::slot_of;
use crate::data::{Circumstances, Database};
use crate::deployment::Topology;
use crate::resp::Reply;
use crate::sentinel::MASTER_NAME;
use crate::world::World;

impl RedisWorld {
    /// The name under which the sentinels know their master.
    pub const MASTER_NAME: &str = MASTER_NAME;

    /// Sets how long a message between a process and a node takes each way. The default is a millisecond.
    pub fn set_latency(&self, process: ProcessId, node: NodeId, latency: Duration) {
        self.world().latencies.insert((process, node), latency);
    }

    /// Points the host name at these servers. A resolver without a fault follows at once.
    pub fn point_name(&self, servers: &[NodeId]) {
        let mut world = self.world();
        let now = world.now;
        world.note(format!("the name points at {servers:?}"));
        world.history.name_records.push((now, servers.to_vec()));
    }

    /// Points the proxy's new connections at a server. Its open ones stay where they are.
    pub fn point_proxy(&self, server: NodeId) {
        let mut world = self.world();
        world.note(format!("the proxy leads to node {server}"));
        world.proxied = server;
    }

    /// Sends `REPLICAOF NO ONE`.
    pub fn promote(&self, server: NodeId) {
        self.world().promote(server);
    }

    /// Sends `REPLICAOF`, which makes a server a replica of `master`.
    pub fn demote(&self, server: NodeId, master: NodeId) {
        self.world().demote(server, master);
    }

    /// Sends `SENTINEL FAILOVER` to a sentinel, or a plain `CLUSTER FAILOVER` to a replica. Either may be refused.
    pub fn fail_over(&self, node: NodeId) {
        let mut world = self.world();
        world.note(format!("the operator asks node {node} for a failover"));
        match world.deployment.topology {
            Topology::Sentinel => world.begin_failover(node),
            _ => world.fail_over_gently(node),
        }
    }

    /// Moves the slot of a key to another master within `length`, if the cluster is healthy and no other is moving.
    pub fn move_slot(&self, key: &str, target: NodeId, length: Duration) {
        self.world().begin_slot_move(slot_of(key.as_bytes()), target, length);
    }

    /// Sends `SCRIPT FLUSH`.
    pub fn flush_scripts(&self, server: NodeId) {
        let mut world = self.world();
        world.note(format!("node {server} flushes its scripts"));
        world.nodes[server].scripts.clear();
    }

    /// Sends `CONFIG RESETSTAT`.
    pub fn reset_statistics(&self, server: NodeId) {
        self.world().nodes[server].replication.has_input = false;
    }

    /// Lets other clients write so much to a master without replicas that its backlog overflows.
    pub fn overflow_backlog(&self, server: NodeId) {
        let mut world = self.world();
        world.note(format!("node {server} gets megabytes of writes"));
        world.nodes[server].replication.overflow_backlog();
    }

    /// Closes all connections of a node's clients.
    pub fn kill_clients(&self, node: NodeId) {
        let mut world = self.world();
        world.note(format!("node {node} closes its connections"));
        world.close_connections(node, |_| true);
    }

    /// The server that should serve a key now: that of the latest failover. On a quorum it is the first node.
    #[must_use]
    pub fn master_for(&self, key: &str) -> NodeId {
        let world = self.world();
        match world.deployment.topology {
            Topology::Sentinel => world.latest_named_master(),
            Topology::Cluster => world.latest_owner(slot_of(key.as_bytes())),
            Topology::Standalone | Topology::Quorum => world.history.promotions.last().map_or(0, |last| last.node),
        }
    }

    /// For how much longer the sentinels start no failover, because their last attempt has failed.
    #[must_use]
    pub fn failover_pause(&self) -> Duration {
        let world = self.world();
        world.next_failover().saturating_sub(world.now)
    }

    /// The master that a server follows, or `None` if it calls itself a master.
    #[must_use]
    pub fn master_of(&self, server: NodeId) -> Option<NodeId> {
        self.world().master_of(server)
    }

    /// Whether a node's process is neither down nor frozen.
    #[must_use]
    pub fn is_running(&self, node: NodeId) -> bool {
        self.world().is_running(node)
    }

    /// Runs a command that only reads keys or channels, such as `EXISTS a` or `PUBSUB NUMSUB a`.
    #[must_use]
    pub fn read(&self, server: NodeId, command: &str) -> Reply {
        let words: Vec<_> = command.split(' ').map(Vec::from).collect();
        self.world().read_only(server).execute(&words)
    }

    /// The keys of a server that have not expired, in order.
    #[must_use]
    pub fn keys(&self, server: NodeId) -> Vec<String> {
        let mut world = self.world();
        let database = world.read_only(server);
        let live = database.keys.keys().filter(|key| database.exists(key));
        live.map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }

    /// The channels of a node that have subscribers, in order.
    #[must_use]
    pub fn channels(&self, node: NodeId) -> Vec<String> {
        let world = self.world();
        let channels = world.nodes[node].database.channels.iter();
        let used = channels.filter(|(_, subscribers)| !subscribers.is_empty());
        used.map(|(name, _)| String::from_utf8_lossy(name).into_owned())
            .collect()
    }

    /// How many connections a process has open, to each node.
    #[must_use]
    pub fn open_connections(&self, process: ProcessId) -> Vec<usize> {
        let world = self.world();
        let mut counts = vec![0; world.nodes.len()];
        for connection in world.connections.values() {
            let is_open = !connection.client.is_dropped && connection.client.error.is_none();
            counts[connection.node] += usize::from(is_open && connection.process == process);
        }
        counts
    }

    /// How many connections the nodes have accepted so far.
    #[must_use]
    pub fn accepted_connections(&self) -> usize {
        self.world().opened_connections
    }
}

impl World {
    /// A server's data at the present time, which refuses all writes.
    fn read_only(&mut self, server: NodeId) -> &mut Database {
        let circumstances = Circumstances {
            unix_time: self.unix_time(),
            is_replica: true,
            is_full: false,
        };
        let database = &mut self.nodes[server].database;
        database.circumstances = circumstances;
        database
    }
}
