//! The endpoint of a `redis://` URL with a host name, and the masters that its connections have reached.
//!
//! Each connection resolves the name by itself, so they can be on different masters. `moves/` decides when all must
//! move to one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::config::RedisConfig;
use super::endpoint::{Endpoint, Master};
use super::restart::Restarts;
use crate::base::lock;
use crate::base::watch::Sender;

/// The host name of one engine.
pub(super) struct HostName {
    endpoint: Mutex<Arc<Endpoint>>,
    /// The master of each connection, and whether that connection has closed.
    connections: Mutex<Vec<(Master, Arc<AtomicBool>)>>,
    /// Counts the moves.
    pub(super) failovers: Sender<u64>,
}

impl HostName {
    pub(super) fn new(config: &RedisConfig) -> Self {
        Self {
            endpoint: Mutex::new(Endpoint::new(config.clone())),
            connections: Mutex::default(),
            failovers: Sender::default(),
        }
    }

    pub(super) fn endpoint(&self) -> Arc<Endpoint> {
        Arc::clone(&lock(&self.endpoint))
    }

    pub(super) fn note_connection(&self, master: Master, closed: Arc<AtomicBool>) {
        let mut connections = lock(&self.connections);
        connections.retain(|(_, closed)| !closed.load(Ordering::Acquire));
        connections.push((master, closed));
    }

    /// The master of each open connection, the oldest first.
    pub(super) fn masters_in_use(&self) -> Vec<Master> {
        let connections = lock(&self.connections);
        let open = connections.iter().filter(|(_, closed)| !closed.load(Ordering::Acquire));
        open.map(|(master, _)| master.clone()).collect()
    }

    /// Retires the endpoint, as a Sentinel failover does. That replaces all connections, and checks all holds.
    pub(super) fn move_to(&self, master: Master, restarts: Restarts) {
        let old = self.endpoint();
        lock(&self.connections).clear();
        *lock(&self.endpoint) = old.moved_to(master, restarts);

        let _ = old.retired.set(());
        self.failovers.send_modify(|count| *count += 1);
    }
}
