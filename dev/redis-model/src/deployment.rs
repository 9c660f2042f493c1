//! Which servers a world has at its start.

use std::ops::Range;
use std::time::Duration;

use crate::address::NodeId;
use crate::node::Node;
use crate::world::World;

/// How many sentinels watch a master, and how many masters a cluster or a quorum has.
const GROUP_SIZE: usize = 3;

/// The servers, and the settings that a client can notice.
#[derive(Clone, Copy, Debug)]
pub struct Deployment {
    /// How the servers are arranged.
    pub topology: Topology,
    /// How many replicas each master has.
    pub replicas: usize,
    /// The servers' version.
    pub release: Release,
    /// For how long the servers have been up at the start.
    pub uptime: Duration,
    /// The sentinels' `down-after-milliseconds`, or the `cluster-node-timeout`.
    pub down_after: Duration,
    /// The sentinels' `failover-timeout`. After an attempt that fails, they wait for twice as long.
    pub failover_timeout: Duration,
    /// The `repl-backlog-ttl`.
    pub backlog_ttl: Duration,
    /// The `cluster-require-full-coverage`.
    pub requires_full_coverage: bool,
    /// What the last replica is to the sentinels.
    pub last_replica: ReplicaKind,
}

/// Each kind of replica confirms writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaKind {
    /// A server that the sentinels list and can promote.
    Ordinary,
    /// With `replica-announced no`: they count it and can promote it, but do not list it.
    Hidden,
    /// A migration tool, which they list as down, and never promote.
    Tool,
}

/// The masters are the first nodes. Their replicas follow, one for each master in turn, and then the sentinels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// One master, which only an operator replaces.
    Standalone,
    /// One master and three sentinels.
    Sentinel,
    /// Three masters that share the slots.
    Cluster,
    /// Three independent masters.
    Quorum,
}

/// The versions of Redis differ in when `WAIT` counts a replica, and in what a server answers while it loads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Redis 7.0.
    Redis70,
    /// Redis 7.2.
    Redis72,
}

impl Release {
    pub(crate) const fn version(self) -> &'static str {
        match self {
            Self::Redis70 => "7.0.15",
            Self::Redis72 => "7.2.11",
        }
    }
}

impl Deployment {
    /// Servers that have been up for a day, with default settings, except that they notice a failure in five seconds.
    #[must_use]
    pub const fn new(topology: Topology, replicas: usize) -> Self {
        Self {
            topology,
            replicas,
            release: Release::Redis72,
            uptime: Duration::from_hours(24),
            down_after: Duration::from_secs(5),
            failover_timeout: Duration::from_mins(3),
            backlog_ttl: Duration::from_hours(1),
            requires_full_coverage: true,
            last_replica: ReplicaKind::Ordinary,
        }
    }

    /// What a node is, if it is a replica.
    #[must_use]
    pub const fn kind_of(&self, node: NodeId) -> ReplicaKind {
        if node + 1 == self.servers().end {
            self.last_replica
        } else {
            ReplicaKind::Ordinary
        }
    }

    /// The nodes that are masters at the start.
    #[must_use]
    pub const fn masters(&self) -> Range<NodeId> {
        match self.topology {
            Topology::Standalone | Topology::Sentinel => 0..1,
            Topology::Cluster | Topology::Quorum => 0..GROUP_SIZE,
        }
    }

    /// The masters and their replicas.
    #[must_use]
    pub const fn servers(&self) -> Range<NodeId> {
        0..self.masters().end * (1 + self.replicas)
    }

    /// The sentinels, if there are any.
    #[must_use]
    pub const fn sentinels(&self) -> Range<NodeId> {
        let first = self.servers().end;
        match self.topology {
            Topology::Sentinel => first..first + GROUP_SIZE,
            _ => first..first,
        }
    }

    /// The servers and the sentinels.
    #[must_use]
    pub const fn nodes(&self) -> Range<NodeId> {
        0..self.sentinels().end
    }

    /// The first master of a server's shard. A server never leaves its shard.
    #[must_use]
    pub const fn shard_of(&self, server: NodeId) -> NodeId {
        server % self.masters().end
    }
}

impl World {
    pub(crate) fn build_nodes(&mut self) {
        let deployment = self.deployment;
        for id in deployment.nodes() {
            let node = Node::new(id, self.new_id(), self.new_id(), self.unix_time() - deployment.uptime);
            self.nodes.push(node);
        }
        for replica in deployment.masters().end..deployment.servers().end {
            self.attach_replica(replica, deployment.shard_of(replica));
        }

        for sentinel in deployment.sentinels() {
            self.start_sentinel(sentinel);
        }
        if deployment.topology == Topology::Cluster {
            self.form_cluster();
        }
        self.history.name_records.push((self.now, vec![0]));
        self.note_conditions();
    }
}
