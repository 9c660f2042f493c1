//! The state of the whole model, and its agenda of future events.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::address::{NodeId, ProcessId};
use crate::deployment::Deployment;
use crate::fault::{FaultId, Host};
use crate::history::History;
use crate::network::Connection;
use crate::node::Node;

/// The Unix time on every server's clock when the world starts.
pub const UNIX_START: Duration = Duration::from_secs(1_800_000_000);

/// How often a replica acknowledges, and sentinels and the nodes of a cluster send their pings.
pub(crate) const BEAT: Duration = Duration::from_secs(1);

/// A moment at which a fault can be aimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A client's command has changed a key.
    Write,
    /// A `WAIT` has begun to block.
    Wait,
    /// A server has accepted a connection.
    Accept,
    /// A replica has loaded a full copy.
    FullCopy,
}

type Event = Box<dyn FnOnce(&mut World) + Send>;

pub(crate) struct World {
    pub(crate) deployment: Deployment,
    pub(crate) started: Instant,
    pub(crate) now: Duration,
    pub(crate) random: fastrand::Rng,
    /// The data servers, and then the sentinels.
    pub(crate) nodes: Vec<Node>,
    /// The connections that either end still has, by a number that is never reused.
    pub(crate) connections: BTreeMap<usize, Connection>,
    pub(crate) opened_connections: usize,
    /// How long a message takes each way, where that is not the default.
    pub(crate) latencies: BTreeMap<(ProcessId, NodeId), Duration>,
    pub(crate) active_faults: Vec<FaultId>,
    pub(crate) killed: Vec<Host>,
    /// Where the proxy sends new connections.
    pub(crate) proxied: NodeId,
    /// The highest epoch that the sentinels or the cluster have used.
    pub(crate) epoch: u64,
    pub(crate) history: History,
    /// One for each [`Step`].
    pub(crate) steps: [Arc<Notify>; 4],
    /// Notified when an event is due sooner than the driver expects.
    pub(crate) rescheduled: Arc<Notify>,
    /// The events by their time, and then by the order in which they were scheduled.
    agenda: BTreeMap<(Duration, u64), Event>,
    scheduled_events: u64,
    /// When the driver wakes by itself.
    next_wake: Duration,
}

impl World {
    pub(crate) fn new(deployment: Deployment, seed: u64) -> Self {
        let mut world = Self {
            deployment,
            started: Instant::now(),
            now: Duration::ZERO,
            random: fastrand::Rng::with_seed(seed),
            nodes: Vec::new(),
            connections: BTreeMap::new(),
            opened_connections: 0,
            latencies: BTreeMap::new(),
            active_faults: Vec::new(),
            killed: Vec::new(),
            proxied: 0,
            epoch: 0,
            history: History::default(),
            steps: Default::default(),
            rescheduled: Arc::default(),
            agenda: BTreeMap::new(),
            scheduled_events: 0,
            next_wake: Duration::ZERO,
        };

        world.build_nodes();
        for node in 0..world.nodes.len() {
            let phase = world.some_ms(0..=999);
            world.after(phase, move |world| world.beat(node));
        }
        world
    }

    pub(crate) fn after(&mut self, delay: Duration, event: impl FnOnce(&mut Self) + Send + 'static) {
        let due = self.now + delay;
        self.scheduled_events += 1;
        self.agenda.insert((due, self.scheduled_events), Box::new(event));
        if due < self.next_wake {
            self.next_wake = due;
            self.rescheduled.notify_one();
        }
    }

    /// Returns when the next event is due.
    pub(crate) fn run_due_events(&mut self) -> Instant {
        self.next_wake = Duration::ZERO;
        while let Some(event) = self.agenda.first_entry().filter(|event| event.key().0 <= self.now) {
            event.remove()(self);
        }

        let ((due, _), _) = self.agenda.first_key_value().expect("the nodes keep beating");
        self.next_wake = *due;
        self.started + *due
    }

    /// Does what a node does once a second.
    fn beat(&mut self, node: NodeId) {
        self.after(BEAT, move |world| world.beat(node));
        self.time_out_connections(node);
        if !self.is_running(node) {
            return;
        }

        if self.nodes[node].sentinel.is_some() {
            self.sentinel_beat(node);
            return;
        }
        self.nodes[node].sync_disk(self.now);
        self.replication_beat(node);
        if self.nodes[node].member.is_some() {
            self.cluster_beat(node);
        }
    }

    pub(crate) fn announce(&self, step: Step) {
        self.steps[step as usize].notify_waiters();
    }

    /// Adds a sentence to the story.
    pub(crate) fn note(&mut self, sentence: String) {
        self.history.notes.push((self.now, sentence));
    }

    pub(crate) fn unix_time(&self) -> Duration {
        UNIX_START + self.now
    }

    pub(crate) fn some_ms(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.random.u64(range))
    }

    /// A new id of a run, a history or a cluster's node.
    pub(crate) fn new_id(&mut self) -> String {
        format!("{:08x}{:032x}", self.random.u32(..), self.random.u128(..))
    }
}
