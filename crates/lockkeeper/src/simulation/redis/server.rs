//! The state of one simulated Redis server: its keys, clock, subscribers and process records.
//!
//! `steps.rs` runs the keepers' steps on this state, and `controls.rs` lets tests read and change it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use super::RedisDefect;
use super::subscriptions::Subscriber;
use crate::backend::recipes::store::keyspace::Keyspace;
use crate::backend::recipes::store::{Now, Store};
use crate::base::clock::Moment;
use crate::base::process::{Process, ProcessId};
use crate::base::watch;
use crate::base::{Locked, lock};
use crate::engine::{KnownProcess, ProcessList, ProcessRequest, SignalTable, Subscription};
use crate::simulation::network::{Link, Network};

/// The server's time when the network is created. Tokens come from this clock, so a fixed start makes them
/// reproducible.
pub(super) const EPOCH: Duration = Duration::from_hours(500_000);

/// How long the server has been up when the network is created.
const FIRST_UPTIME: Duration = Duration::from_hours(24);

/// One Redis server of the model. Clones are the same server.
///
/// Its methods act at once, like a client without latency or faults.
#[derive(Clone)]
pub struct ModelServer(pub(super) Arc<Shared>);

pub(super) struct Shared {
    node: usize,
    network: Network,
    state: Mutex<ServerState>,
    /// Tells the steps how many subscribers each channel has. No message is delivered through this table.
    pub(super) counted: Arc<SignalTable>,
    pub(super) defects: Mutex<Vec<RedisDefect>>,
}

pub(super) struct ServerState {
    pub(super) keyspace: Keyspace,
    /// The server's time minus the network's.
    pub(super) epoch: Duration,
    /// How often the server was restarted, and when that last happened.
    pub(super) restarts: (u64, Option<Duration>),
    pub(super) subscribers: BTreeMap<Arc<str>, ChannelSubscribers>,
    pub(super) clients: Vec<Client>,
}

/// The subscribers of one channel, by the number of their link.
type ChannelSubscribers = BTreeMap<usize, (Arc<Subscriber>, Subscription)>;

/// A keeper, as the server knows it.
pub(super) struct Client {
    id: ProcessId,
    link: Link,
    /// When the keeper's process record expires, on the network's clock.
    pub(super) process_record_expires: Duration,
    /// Counts the failovers that were announced to the keeper.
    ///
    /// Each keeper has its own channel, because a shared one would wake its receivers in random order.
    pub(super) failovers: watch::Sender<u64>,
    pub(super) disconnections: Arc<Notify>,
}

impl Client {
    fn process(&self) -> Process {
        let number = self.link.number();
        Process::new(&format!("host-{number}"), u32::try_from(number).unwrap_or(0), "model")
    }
}

impl ModelServer {
    pub(super) fn new(network: &Network, node: usize) -> Self {
        Self(Arc::new(Shared {
            node,
            network: network.clone(),
            state: Mutex::new(ServerState {
                keyspace: Keyspace::default(),
                epoch: EPOCH,
                restarts: (0, None),
                subscribers: BTreeMap::new(),
                clients: Vec::new(),
            }),
            counted: Arc::new(SignalTable::new(drop)),
            defects: Mutex::default(),
        }))
    }

    /// The server's number in the network.
    pub fn node(&self) -> usize {
        self.0.node
    }

    pub(super) fn network(&self) -> &Network {
        &self.0.network
    }

    pub(super) fn state(&self) -> Locked<'_, ServerState> {
        lock(&self.0.state)
    }

    pub(super) fn has(&self, defect: RedisDefect) -> bool {
        lock(&self.0.defects).contains(&defect)
    }

    /// The time on the server's clock. As in Redis, keys expire by this clock.
    pub(super) fn now(&self) -> Now {
        let time = self.state().epoch + self.network().now();
        Now {
            at: Moment::from_nanos(0).plus(time),
            server_time: micros(time),
        }
    }

    /// Runs `work` on the keys, and sends the messages that it has published.
    pub(super) fn with_store<T>(&self, work: impl FnOnce(&mut Store<'_>) -> T) -> T {
        let now = self.now();
        let mut state = self.state();
        let mut store = Store::new(&mut state.keyspace, now, std::slice::from_ref(&self.0.counted), true);
        let output = work(&mut store);

        let mut deliveries = Vec::new();
        for (channel, message) in store.outbox {
            let subscribers = state.subscribers.get(channel.as_str()).into_iter().flatten();
            deliveries.extend(subscribers.map(|(_, (subscriber, _))| (Arc::clone(subscriber), message.clone())));
        }
        drop(state);

        for (subscriber, message) in deliveries {
            subscriber.send(self.node(), message);
        }
        output
    }

    /// Identifies the server's current run, like Redis's `run_id`. The number rises with each restart.
    pub(super) fn run(&self) -> u64 {
        self.state().restarts.0
    }

    /// The time since the server has started.
    pub fn uptime(&self) -> Duration {
        let (_, restarted) = self.state().restarts;
        let now = self.network().now();
        restarted.map_or(FIRST_UPTIME + now, |at| now - at)
    }

    /// The run id and the uptime, as they appear in the reply to `INFO`.
    pub(super) fn info(&self) -> String {
        let run = self.run();
        let uptime = self.uptime().as_secs();
        format!("run_id:{}-{run}\r\nuptime_in_seconds:{uptime}\r\n", self.node())
    }

    pub(super) fn subscribe(&self, subscriber: Arc<Subscriber>) {
        let (channel, link) = subscriber.key();
        let counted = self.0.counted.subscribe(&channel);
        let mut state = self.state();
        let subscribers = state.subscribers.entry(channel).or_default();
        subscribers.insert(link, (subscriber, counted));
    }

    /// Removes a subscriber, unless a later one of the same process has replaced it.
    pub(super) fn unsubscribe(&self, subscriber: &Arc<Subscriber>) {
        let (channel, link) = subscriber.key();
        let mut state = self.state();
        if let Some(subscribers) = state.subscribers.get_mut(&channel) {
            subscribers.retain(|number, (known, _)| *number != link || !Arc::ptr_eq(known, subscriber));
            if subscribers.is_empty() {
                state.subscribers.remove(&channel);
            }
        }
    }

    /// Registers a keeper, and returns the channel on which it learns of failovers.
    pub(super) fn add_client(&self, id: ProcessId, link: &Link, disconnections: Arc<Notify>) -> watch::Receiver<u64> {
        let failovers = watch::Sender::new(0);
        let count = failovers.subscribe();
        self.state().clients.push(Client {
            id,
            link: link.clone(),
            process_record_expires: Duration::ZERO,
            failovers,
            disconnections,
        });
        count
    }

    /// Serves a request about processes from the keeper `sender`.
    pub(super) fn processes(&self, sender: ProcessId, request: ProcessRequest) -> ProcessList {
        let now = self.network().now();
        let mut list = ProcessList::default();
        for client in &mut self.state().clients {
            let is_listed = match request {
                ProcessRequest::Write(ttl) if client.id == sender => {
                    client.process_record_expires = now + ttl;
                    false
                }
                ProcessRequest::Write(_) => false,
                ProcessRequest::Read(id) => client.id == id && now < client.process_record_expires,
                ProcessRequest::ListConnected => !client.link.is_crashed() && !client.failovers.is_closed(),
            };
            if is_listed {
                list.processes
                    .insert(client.id, KnownProcess::new(client.process(), true));
            }
        }

        list.is_complete = matches!(request, ProcessRequest::ListConnected);
        list
    }
}

impl fmt::Debug for ModelServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ModelServer").field(&self.node()).finish()
    }
}

pub(super) fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
