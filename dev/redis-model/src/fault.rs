//! The faults that last for a while, and what they mean for the network and the nodes.

use std::time::Duration;

use crate::RedisWorld;
use crate::address::{NodeId, ProcessId};
use crate::history::FaultRecord;
use crate::world::World;

/// One end of a path through the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    /// A client.
    Process(ProcessId),
    /// A server or a sentinel.
    Node(NodeId),
}

/// What a partition does to packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Drops them in both directions.
    Drop,
    /// Drops only those from the first side to the second.
    DropOneWay,
    /// Resets the connections, and refuses new ones.
    Reset,
}

/// What a crashed server finds on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataKept {
    /// As with `appendfsync always`.
    All,
    /// All but the last one or two seconds, as with `everysec`.
    Older,
    /// Its last snapshot, which it takes after a full copy and every twenty seconds.
    Saved,
    /// As without persistence.
    Nothing,
}

/// How a node crashes, and how it comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Restart {
    /// What it keeps.
    pub data: DataKept,
    /// Whether that is a snapshot, which has the replication id, instead of an append-only file.
    pub has_snapshot: bool,
    /// Whether a replica returns as a master, because its configuration does not name one.
    pub forgets_master: bool,
    /// Whether the old connections fall silent instead of being reset, as behind a NAT.
    pub is_silent: bool,
    /// For how long it replies `LOADING`.
    pub loading: Duration,
    /// Whether it returns at a new address, as a pod does.
    pub moves: bool,
}

impl Restart {
    /// A killed process that returns at its address, and is ready at once.
    #[must_use]
    pub const fn keeping(data: DataKept) -> Self {
        Self {
            data,
            has_snapshot: false,
            forgets_master: false,
            is_silent: false,
            loading: Duration::ZERO,
            moves: false,
        }
    }
}

/// A fault that lasts until it is [ended](RedisWorld::end).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Cuts the hosts of one side off from those of the other.
    Partition(Cut, Vec<Host>, Vec<Host>),
    /// The node's process is stopped. Its kernel still accepts connections.
    Frozen(NodeId),
    /// The node has crashed, and restarts at the end.
    Down(NodeId, Restart),
    /// The server has reached its `maxmemory`.
    OutOfMemory(NodeId),
    /// The node has reached its `maxclients`.
    OutOfConnections(NodeId),
    /// The node denies a command such as `WAIT`, or a subcommand such as `SENTINEL REPLICAS`.
    Refuses(NodeId, &'static str),
    /// The server denies commands whose first key contains this text.
    ForbidsKeys(NodeId, &'static str),
    /// The node closes connections without subscriptions once they have been idle for this long.
    ClosesIdle(NodeId, Duration),
    /// The replica gets each write so much later.
    Lags(NodeId, Duration),
    /// The process's resolver answers with these servers, wherever the name points.
    ResolverSays(ProcessId, Vec<NodeId>),
    /// The connections that are open between the two at the start never carry another byte, and stay open.
    SilentConnections(ProcessId, NodeId),
}

/// The index of a fault in the [`History`](crate::History).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultId(usize);

/// What happens to a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Path {
    Open,
    Drops,
    Resets,
}

impl Fault {
    /// What this fault alone does to a packet.
    pub(crate) fn path(&self, from: Host, to: Host) -> Path {
        let Self::Partition(cut, first, second) = self else {
            return Path::Open;
        };
        let is_forward = first.contains(&from) && second.contains(&to);
        let is_backward = first.contains(&to) && second.contains(&from);
        match cut {
            Cut::DropOneWay if is_forward => Path::Drops,
            Cut::Drop if is_forward || is_backward => Path::Drops,
            Cut::Reset if is_forward || is_backward => Path::Resets,
            _ => Path::Open,
        }
    }

    /// Whether this fault can keep a process's request from being served by this node.
    #[must_use]
    pub fn stands_between(&self, process: ProcessId, node: NodeId) -> bool {
        let (client, server) = (Host::Process(process), Host::Node(node));
        match *self {
            Self::Partition(..) => self.path(client, server).max(self.path(server, client)) != Path::Open,
            Self::Frozen(faulty)
            | Self::Down(faulty, _)
            | Self::OutOfMemory(faulty)
            | Self::OutOfConnections(faulty)
            | Self::Refuses(faulty, _) => faulty == node,
            Self::SilentConnections(client, faulty) => (client, faulty) == (process, node),
            Self::ForbidsKeys(..) | Self::ClosesIdle(..) | Self::Lags(..) | Self::ResolverSays(..) => false,
        }
    }
}

impl RedisWorld {
    /// Starts a fault.
    #[expect(clippy::must_use_candidate, reason = "a fault may last for good")]
    pub fn begin(&self, fault: Fault) -> FaultId {
        let mut world = self.world();
        let id = FaultId(world.history.faults.len());
        let began = world.now;
        world.history.faults.push(FaultRecord {
            fault: fault.clone(),
            began,
            ended: None,
        });
        world.active_faults.push(id);

        match fault {
            Fault::Down(node, restart) => world.crash(node, restart),
            Fault::SilentConnections(process, node) => world.silence_connections(node, Some(process)),
            _ => {}
        }
        world.apply_faults();
        id
    }

    /// Ends a fault, unless it has ended already.
    pub fn end(&self, id: FaultId) {
        let mut world = self.world();
        if !world.active_faults.contains(&id) {
            return;
        }
        world.active_faults.retain(|active| *active != id);
        world.history.faults[id.0].ended = Some(world.now);

        if let Fault::Down(node, restart) = world.history.faults[id.0].fault
            && !world.is_down(node)
        {
            world.restart(node, restart);
        }
        world.apply_faults();
    }

    /// Kills a process for good, as the nodes see it. The caller must stop its tasks.
    pub fn kill(&self, process: ProcessId) {
        let mut world = self.world();
        world.note(format!("keeper {process} is killed"));
        world.killed.push(Host::Process(process));
        world.apply_faults();
    }

    /// Ends all faults.
    pub fn heal(&self) {
        let active = self.world().active_faults.clone();
        for id in active {
            self.end(id);
        }
    }
}

impl World {
    /// Lets the connections and links react to a fault that has begun or ended.
    pub(crate) fn apply_faults(&mut self) {
        self.drop_broken_links();
        self.note_conditions();
        self.resume_connections();
        self.resume_replication();
    }

    pub(crate) fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.active_faults.iter().map(|id| &self.history.faults[id.0].fault)
    }

    pub(crate) fn has_fault(&self, wanted: &Fault) -> bool {
        self.faults().any(|fault| fault == wanted)
    }

    /// How a node that is down has crashed.
    pub(crate) fn crash_of(&self, node: NodeId) -> Option<Restart> {
        self.faults().find_map(|fault| match fault {
            Fault::Down(down, restart) if *down == node => Some(*restart),
            _ => None,
        })
    }

    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.crash_of(node).is_some()
    }

    pub(crate) fn is_running(&self, node: NodeId) -> bool {
        !self.is_down(node) && !self.has_fault(&Fault::Frozen(node))
    }

    pub(crate) fn path(&self, from: Host, to: Host) -> Path {
        if self.killed.contains(&from) || self.killed.contains(&to) {
            return Path::Resets;
        }
        let paths = self.faults().map(|fault| fault.path(from, to));
        paths.max().unwrap_or(Path::Open)
    }

    /// What happens to a request and its reply, including the refusal of a node that is down.
    pub(crate) fn round_trip(&self, from: Host, node: NodeId) -> Path {
        let to = Host::Node(node);
        match (self.path(from, to).max(self.path(to, from)), self.crash_of(node)) {
            (Path::Open, Some(restart)) if restart.is_silent => Path::Drops,
            (Path::Open, Some(_)) => Path::Resets,
            (path, _) => path,
        }
    }

    /// Whether a request of one node to another gets a reply.
    pub(crate) fn can_talk(&self, from: NodeId, to: NodeId) -> bool {
        self.is_running(from) && self.is_running(to) && self.round_trip(Host::Node(from), to) == Path::Open
    }
}
