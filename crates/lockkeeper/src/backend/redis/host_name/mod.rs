//! Follows the host name of a `redis://` URL to a new master.
//!
//! After a failover, a provider points the name at the promoted replica. If the old master stays up, the keeper's
//! connections stay open, and it would grant locks there beside the new master. So the keeper looks the name up for as
//! long as it has a connection, even while it is idle, because its next acquire could not wait for several lookups.
//!
//! [`rule`] decides when to move. A move retires the [`Endpoint`], as a Sentinel failover does.

mod rule;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::watch::Sender;
use tokio::time::sleep;

use self::rule::MoveRule;
use super::config::RedisConfig;
use super::connection::admin::AdminConnection;
use super::endpoint::Endpoint;
use crate::base::lock;
use crate::connect::ask_resolver;

const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);

/// For how long after a move a resolver's cache may still have the old address.
pub(super) const STALE_FOR: Duration = Duration::from_secs(5 * 60);

/// A master that a connection has reached.
#[derive(Clone, Debug)]
pub(super) struct Master {
    pub(super) address: SocketAddr,
    pub(super) run_id: Arc<str>,
    /// The `master_replid`, which a master shares with its replicas.
    pub(super) history: Option<Arc<str>>,
    /// The `master_replid2`, in which a promoted replica keeps the history of its old master.
    pub(super) former_history: Option<Arc<str>>,
}

impl Master {
    fn was_replica_of(&self, other: &Self) -> bool {
        self.former_history.is_some() && self.former_history == other.history
    }
}

/// The host name of one engine, and the masters to which it has led.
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
    fn masters_in_use(&self) -> Vec<Master> {
        let connections = lock(&self.connections);
        let open = connections.iter().filter(|(_, closed)| !closed.load(Ordering::Acquire));
        open.map(|(master, _)| master.clone()).collect()
    }

    /// Looks the name up once, and moves if the rule says so. Does nothing if the lookup fails.
    async fn check(&self, rule: &mut MoveRule) {
        let endpoint = self.endpoint();
        let Some((host, port)) = endpoint.config.host_and_port() else {
            return;
        };
        if self.masters_in_use().is_empty() {
            return;
        }

        // This has no timeout, because the system's lookup would go on, and each further one would block a thread.
        let addresses = ask_resolver(host, port).await.unwrap_or_default();
        if addresses.is_empty() {
            return;
        }

        if let Some(missed) = rule.note_lookup(&addresses, &self.masters_in_use())
            && let Some(found) = master_at(&endpoint.config, &addresses).await
            && rule.note_found(missed, &found)
        {
            tracing::warn!(
                server = %endpoint.config.server(), from = %missed.address, to = %found.address,
                "the host name leads to another master; moving there"
            );
            self.move_to(found);
        }
    }

    fn move_to(&self, master: Master) {
        let old = self.endpoint();
        *lock(&self.endpoint) = old.moved_to(master);
        lock(&self.connections).clear();

        let _ = old.retired.set(());
        self.failovers.send_modify(|count| *count += 1);
    }
}

/// Follows the name until its engine is dropped.
pub(super) async fn follow(name: Weak<HostName>) {
    let mut rule = MoveRule::default();
    loop {
        sleep(LOOKUP_INTERVAL).await;
        let Some(name) = name.upgrade() else { return };
        name.check(&mut rule).await;
    }
}

/// Connects to the first address that replies. Returns `None` unless it has a master that tells its `run_id`.
async fn master_at(config: &RedisConfig, addresses: &[SocketAddr]) -> Option<Master> {
    for address in addresses {
        if let Ok(connection) = AdminConnection::open(&config.resolved_to(*address)).await {
            return connection.master();
        }
    }
    None
}
