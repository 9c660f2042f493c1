//! An in-memory model of a store with sessions, for testing the real session engine in virtual time.
//!
//! The engine in `backend/session/` must work with every behaviour that the trait `Session` allows a store. The model
//! imitates the behaviour of etcd, ZooKeeper or PostgreSQL, depending on its [`Flavour`]. It makes some choices at
//! random: how stale a read is, whether a watch ends without a change, and whether a watch reports a removal only as a
//! change.
//!
//! The contract test compares each flavour with its real store. The model replaces the real drivers and the SQL, so
//! tests on the model do not cover those.
//!
//! This file has the controls for tests. `client.rs` is the keeper's side, and `server.rs` is the server's state.

mod calls;
mod client;
mod flavour;
mod history;
mod read;
mod server;
mod watch;
mod write;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::timeout;

use self::client::ModelClient;
use self::flavour::Freedoms;
pub use self::flavour::{Flavour, SessionDefect};
use self::history::{LATEST, NameHistory};
use self::server::{ServerState, StoredSession};
use super::{Link, Network, ValidHold};
use crate::backend::session::SessionEngine;
use crate::backend::session::config::SessionConfig;
use crate::backend::session::store::Ensemble;
use crate::backend::session::url::UrlSyntax;
use crate::base::clock::Clock;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::name::MARK_SUFFIX;
use crate::base::{lock, task};
use crate::error::Error;
use crate::keeper::{Keeper, KeeperBuilder};

/// The server's number in the network.
const NODE: usize = 0;

/// The server's address in messages.
const ADDRESS: &str = "model:1";

/// The Unix time at which each model starts.
const EPOCH: Duration = Duration::from_hours(500_000);

/// The settings that would come from a real keeper's URL, or from the server's configuration.
#[derive(Clone, Copy, Debug)]
pub struct SessionOptions {
    /// The shortest and the longest session timeout that the server grants. By default it grants any.
    pub session_limits: (Duration, Duration),
    /// The longest timeout of a waiter's session, on the stores that can move entries. The default is 30 seconds.
    pub max_waiting_timeout: Duration,
    /// How long one request may take. The default is 2 seconds.
    pub response_timeout: Duration,
}

impl Default for SessionOptions {
    fn default() -> Self {
        let config = default_config();
        Self {
            session_limits: (Duration::ZERO, Duration::MAX),
            max_waiting_timeout: DEFAULT_LEASE,
            response_timeout: config.options.response_timeout,
        }
    }
}

fn default_config() -> SessionConfig {
    SessionConfig::from_url(&format!("etcd://{ADDRESS}"), &UrlSyntax::ETCD).expect("the URL is valid")
}

/// One server, which is node 0 of its network. Clones share it.
#[derive(Clone, Debug)]
pub struct SessionModel {
    network: Network,
    freedoms: Freedoms,
    shared: Arc<SharedServer>,
}

#[derive(Debug)]
struct SharedServer {
    state: Mutex<ServerState>,
    clock: Arc<dyn Clock>,
    /// The keepers' Unix time when `clock` was zero.
    epoch: Mutex<Duration>,
    /// Wakes the task `keep_expiring` when the next expiry has moved to an earlier time.
    rescheduled: Arc<Notify>,
}

/// The names and the sessions at one moment.
#[derive(Clone, Debug)]
pub struct SessionBackup(BTreeMap<String, NameHistory>, BTreeMap<u64, StoredSession>);

impl SessionModel {
    /// Starts a server on the current runtime.
    pub fn new(network: &Network, flavour: Flavour) -> Self {
        let shared = Arc::new(SharedServer {
            state: Mutex::new(ServerState::new(flavour.freedoms())),
            clock: network.clock(),
            epoch: Mutex::new(EPOCH),
            rescheduled: Arc::default(),
        });
        let expiring = keep_expiring(Arc::downgrade(&shared), Arc::clone(&shared.rescheduled));
        task::spawn(&Handle::current(), expiring);

        Self {
            network: network.clone(),
            freedoms: flavour.freedoms(),
            shared,
        }
    }

    /// Creates a keeper with the default options. It opens its session with its first write.
    pub fn keeper(&self, link: &Link, builder: KeeperBuilder) -> Keeper {
        self.keeper_with(link, builder, SessionOptions::default())
    }

    /// Creates a keeper that has connected, as [`KeeperBuilder::connect`] does.
    ///
    /// The keeper has also opened the session for the default lease, so its first call takes no longer than later ones.
    ///
    /// # Errors
    /// If the server does not reply.
    pub async fn connect(&self, link: &Link, builder: KeeperBuilder, options: SessionOptions) -> Result<Keeper, Error> {
        let keeper = self.keeper_with(link, builder, options).connected().await?;
        if let Some(opening) = keeper.core.engine.prepare(DEFAULT_LEASE) {
            opening.await.map_err(|error| error.into_nameless_error("connecting"))?;
        }
        Ok(keeper)
    }

    /// Like [`keeper`](Self::keeper), with other options.
    pub fn keeper_with(&self, link: &Link, builder: KeeperBuilder, options: SessionOptions) -> Keeper {
        let mut config = default_config();
        config.options.response_timeout = options.response_timeout;
        let writes_process_record = builder.writes_process_record();

        link.keeper(
            builder,
            "the model",
            options.response_timeout,
            |clock, process, runtime| {
                let ensemble = self.ensemble(link, options, Arc::clone(&clock));
                SessionEngine::new(
                    ensemble,
                    &config,
                    writes_process_record.then_some(process),
                    clock,
                    runtime,
                )
            },
        )
    }

    /// Creates only the model's client, without an engine on top of it.
    pub(crate) fn ensemble(&self, link: &Link, options: SessionOptions, clock: Arc<dyn Clock>) -> Arc<dyn Ensemble> {
        Arc::new(ModelClient {
            model: self.clone(),
            link: link.clone(),
            options,
            clock,
            round_trips: Arc::default(),
            pace: Arc::default(),
        })
    }

    /// Makes the store break one of its promises from now on.
    pub fn plant(&self, defect: SessionDefect) {
        self.with(|state| state.defects.push(defect));
    }

    /// Turns off the random choices, for tests that count requests. No read is stale, and each watch event is exact.
    pub fn steady(&self) {
        self.with(|state| state.is_steady = true);
    }

    /// Ends the sessions of one process at once, as an operator can. Its holders may not notice before their deadline.
    pub fn end_sessions(&self, link: &Link) {
        self.with(|state| state.end_sessions(|_, session| session.link == link.number()));
    }

    /// How long the longest-lasting session of one process would last without another heartbeat.
    pub fn session_time_left(&self, link: &Link) -> Option<Duration> {
        self.with(|state| {
            let own = state.sessions.values().filter(|session| session.link == link.number());
            own.map(|session| session.expires.saturating_sub(state.now)).max()
        })
    }

    /// For how long the server keeps a hold if no further request arrives. Zero if it does not have the hold.
    pub fn time_left(&self, hold: &ValidHold) -> Duration {
        self.with(|state| {
            // A resumed hold is stored under the owner id that its deed names.
            let stored_id = |id: &String| {
                let mut deeds = state
                    .names
                    .get(&format!("{}{MARK_SUFFIX}", hold.name))?
                    .entries_at(LATEST);
                deeds.find_map(|deed| deed.value.entry.owner.as_str().strip_prefix(id)?.strip_prefix('+'))
            };

            // An id may also have an entry in an earlier session, which its keeper has given up.
            let expiry_of = |id: &String| {
                let id = stored_id(id).unwrap_or(id);
                let entries = state.names.get(&hold.name)?.entries_at(LATEST);
                let own = entries.filter(|stored| stored.value.entry.owner.as_str() == id);
                let sessions = own.filter_map(|stored| state.sessions.get(&stored.session?));
                sessions.map(|session| session.expires).max()
            };

            let first_expiry = hold.ids.iter().map(expiry_of).min().flatten();
            first_expiry.unwrap_or_default().saturating_sub(state.now)
        })
    }

    /// Makes all current watches fail.
    pub fn break_watches(&self) {
        self.with(ServerState::break_watches);
    }

    /// Stops the server, which then refuses connections. PostgreSQL loses the releases that it has not flushed.
    pub fn crash(&self) {
        self.network.stop(NODE);
        self.with(ServerState::crash);
    }

    /// Starts the server again. On etcd and ZooKeeper, each session gets its whole timeout.
    pub fn restart(&self) {
        self.with(ServerState::restart);
        self.network.start(NODE);
    }

    /// Makes the server act like a PostgreSQL primary that a failover has replaced, until the next restart.
    ///
    /// The reads of sessions keep seeing the state of this moment, unless they must be durable. The other flavours
    /// ignore this call.
    ///
    /// The network's latency must not be zero. A watch that starts from a stale read ends at once, so a waiter would
    /// otherwise loop without any virtual time passing.
    pub fn depose(&self) {
        self.with(|state| state.deposed_at = state.freedoms.loses_releases.then_some(state.revision));
    }

    /// Copies the names and the sessions.
    pub fn back_up(&self) -> SessionBackup {
        self.with(|state| SessionBackup(state.names.clone(), state.sessions.clone()))
    }

    /// Replaces the names and the sessions, and restarts the server with a higher revision.
    pub fn restore(&self, backup: SessionBackup) {
        self.with(|state| {
            let mut names: Vec<_> = state.names.keys().chain(backup.0.keys()).cloned().collect();
            names.sort_unstable();
            names.dedup();
            SessionBackup(state.names, state.sessions) = backup;
            state.note_rewrite(names);
        });
        self.restart();
    }

    /// Moves the wall clock of all keepers back. Only the TTL of a name's record follows it.
    pub fn step_clock_back(&self, step: Duration) {
        *lock(&self.shared.epoch) -= step;
    }

    /// Moves the wall clock of all keepers forward.
    pub fn step_clock_forward(&self, step: Duration) {
        *lock(&self.shared.epoch) += step;
    }

    /// The names that have an entry or a record, in order. Those of the keepers themselves start with `lockkeeper_`.
    pub fn names(&self) -> Vec<String> {
        self.with(|state| {
            let used = state.names.iter().filter(|(_, history)| !history.is_empty());
            used.map(|(name, _)| name.clone()).collect()
        })
    }

    /// The role and the owner id of each entry of a name, in the order of the queue.
    pub fn entries(&self, name: &str) -> Vec<(&'static str, String)> {
        self.with(|state| {
            let stored = state.names.get(name).into_iter().flat_map(|it| it.entries_at(LATEST));
            let entries = stored.map(|stored| &stored.value.entry);
            (entries.map(|entry| (calls::word_of(entry.role), entry.owner.as_str().to_owned()))).collect()
        })
    }

    /// The text of a name's record.
    pub fn record(&self, name: &str) -> Option<String> {
        self.with(|state| Some(state.names.get(name)?.record_at(LATEST)?.value.text.clone()))
    }

    fn unix_time(&self) -> Duration {
        *lock(&self.shared.epoch) + self.shared.clock.now()
    }

    /// Runs a request. If one arrives after a crash, the network has started the node again, so the state restarts too.
    fn serve<T>(&self, run: impl FnOnce(&mut ServerState) -> T) -> T {
        self.with(|state| {
            if state.is_down {
                state.restart();
            }
        });
        self.with(run)
    }

    /// Runs `run` on the server's state, after expiring the sessions and marks that are due.
    fn with<T>(&self, run: impl FnOnce(&mut ServerState) -> T) -> T {
        let state = &mut *lock(&self.shared.state);
        state.advance(self.shared.clock.now());

        let before = state.next_expiry();
        let result = run(state);
        if state.next_expiry().unwrap_or(Duration::MAX) < before.unwrap_or(Duration::MAX) {
            self.shared.rescheduled.notify_one();
        }
        result
    }
}

/// Expires sessions and marks when they are due, so that their watches fire even if no request arrives.
async fn keep_expiring(server: Weak<SharedServer>, rescheduled: Arc<Notify>) {
    while let Some(server) = server.upgrade() {
        let pause = expire_due(&server);
        // This task must not keep the server alive while it waits.
        drop(server);

        match pause {
            Some(pause) => drop(timeout(pause, rescheduled.notified()).await),
            None => rescheduled.notified().await,
        }
    }
}

/// Ends what has expired, and returns the time until the next expiry.
fn expire_due(server: &SharedServer) -> Option<Duration> {
    let mut state = lock(&server.state);
    let now = server.clock.now();
    state.advance(now);
    state.next_expiry().map(|due| due.saturating_sub(now))
}
