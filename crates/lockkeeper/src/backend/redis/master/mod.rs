//! One master at a time.
//!
//! An address is no identity: the server behind it restarts, is demoted, or stays up beside its promoted replica. A
//! keeper that used two of them would grant one lock twice. So each engine has one [`CurrentMaster`], and every
//! connection belongs to one [`Master`]. The sentinels or the slot map decide at which address that is. Behind a plain
//! URL, the keeper must decide by itself.
//!
//! [`CurrentMaster::admit`] judges each handshake by the [`rule`]. A [`Change`] retires the old connections, has all
//! holds checked, and may start a [`pause`].
//!
//! - [`run`] is what a server says about itself.
//! - [`former`] remembers how other masters are related to the current one.
//! - [`lookout`] finds other masters behind a host name or a proxy, with the [`question`]s that it asks them.
//! - [`survey`] makes calls wait for that, a [`standoff`] stops them, and [`gate`] says which. [`lookups`] sets the pace.
//! - [`membership`] tells the nodes of the keeper's cluster from other servers.

mod former;
mod gate;
pub(super) mod lookout;
mod lookups;
pub(super) mod membership;
mod pause;
mod question;
mod rule;
pub(crate) mod run;
mod standoff;
mod survey;

#[cfg(test)]
mod tests;

use std::future::pending;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use redis::Value;
use tokio::sync::{Notify, SetOnce};

pub(super) use self::rule::Contact;
use self::rule::{Admission, MasterRule, Rejection};
use self::run::ServerRun;
use self::standoff::shown;
use self::survey::Survey;
use super::config::RedisConfig;
use super::confirmation::Confirmer;
use super::reply::info_field;
use crate::base::clock::{Clock, Moment};
use crate::base::name::Name;
use crate::base::random::HashSet;
use crate::base::{SETUP_TARGET, lock, watch};
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

pub(super) const MASTER_CHANGED: &str = "the master has changed";

/// Why a keeper has retired a [`Master`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Another run has taken its place.
    Restart,
    Demotion,
    /// The sentinels name another address.
    Failover,
    /// The URL leads to another master, and the old one may still be up. All keepers follow within these `lookups`.
    Move {
        lookups: u32,
    },
    /// The URL has led to a second master for too long.
    Standoff,
}

/// One run of a master, for as long as the keeper uses it.
pub(super) struct Master {
    /// Behind sentinels, it has the address that they have named.
    pub(super) config: RedisConfig,
    /// How many changes have come before it.
    pub(super) number: u64,
    /// Whether it is another server than the one before it.
    pub(super) is_elsewhere: bool,
    /// The confirmer outlasts a restart of the master, as the replicas do.
    pub(super) confirmer: Arc<Confirmer>,
    /// The connections to a retired master count as closed.
    pub(super) retired: SetOnce<Change>,
}

impl Master {
    fn new(config: RedisConfig, number: u64, confirmer: Option<Arc<Confirmer>>) -> Arc<Self> {
        let new_confirmer = || Arc::new(Confirmer::new(config.replicas, config.options.response_timeout));
        Arc::new(Self {
            is_elsewhere: confirmer.is_none(),
            confirmer: confirmer.unwrap_or_else(new_confirmer),
            config,
            number,
            retired: SetOnce::new(),
        })
    }

    fn has_moved(&self) -> bool {
        matches!(self.retired.get(), Some(Change::Failover | Change::Move { .. }))
    }

    /// Completes once another server has replaced it, so that waiting for this one is useless.
    pub(super) async fn moved(&self) {
        self.retired.wait().await;
        if !self.has_moved() {
            pending::<()>().await;
        }
    }
}

/// What the masters of one keeper report together.
#[derive(Default)]
pub(super) struct Alerts {
    /// Notified when a master may have lost holds, so that the keeper renews them at once.
    pub(super) risks: Notify,
    /// Counts the changes and the lost connections.
    pub(super) interruptions: AtomicU64,
    pub(super) round_trips: AtomicU64,
    first_contact: SetOnce<Moment>,
}

/// The master of one shard.
pub(super) struct CurrentMaster {
    state: Mutex<State>,
    /// Whether there is a pause or a standoff. It spares the ordinary step the mutex.
    is_restricted: AtomicBool,
    /// The number of the current [`Master`].
    pub(super) changes: watch::Sender<u64>,
    pub(super) alerts: Arc<Alerts>,
    /// Hurries the [`lookout`], because a replica is missing, which may have been promoted.
    pub(super) hint: Notify,
    pub(super) survey: Survey,
    /// A name that this keeper writes. If the usual keys for comparing two masters are forbidden, one under it serves.
    own_name: RwLock<Option<Name>>,
    clock: Arc<dyn Clock>,
}

struct State {
    master: Arc<Master>,
    rule: MasterRule,
    /// Why the latest handshake has not reported its run.
    run_error: Option<StepError>,
    /// The second masters of which the keeper has warned since its last move.
    warned_of: HashSet<Option<SocketAddr>>,
}

impl CurrentMaster {
    pub(super) fn new(config: &RedisConfig, clock: &Arc<dyn Clock>, alerts: Arc<Alerts>) -> Arc<Self> {
        let state = State {
            master: Master::new(config.clone(), 0, None),
            rule: MasterRule::new(config.is_plain()),
            run_error: None,
            warned_of: HashSet::default(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            is_restricted: AtomicBool::new(false),
            changes: watch::Sender::default(),
            alerts,
            hint: Notify::new(),
            survey: Survey::default(),
            own_name: RwLock::default(),
            clock: Arc::clone(clock),
        })
    }

    /// The master to which new connections go.
    pub(super) fn get(&self) -> Arc<Master> {
        Arc::clone(&lock(&self.state).master)
    }

    /// Where the master was last reached, if it has reported its run.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        lock(&self.state).rule.address
    }

    /// The master's run. `None` before the first handshake, and an error if the latest has not reported it.
    pub(super) fn run(&self) -> Result<Option<ServerRun>, StepError> {
        let state = lock(&self.state);
        state.run_error.clone().map_or_else(|| Ok(state.rule.run.clone()), Err)
    }

    fn update<T>(&self, update: impl FnOnce(&mut State, Moment) -> T) -> T {
        let now = Moment::of(&*self.clock);
        let mut state = lock(&self.state);
        state.rule.advance_to(now);
        let was_lasting = state.rule.rivals.has_lasting();
        let result = update(&mut state, now);
        if state.rule.rivals.has_lasting() && !was_lasting {
            let config = state.master.config.clone();
            self.change(&mut state, Change::Standoff, config);
        }

        let rival = state.rule.rivals.worst();
        let is_restricted = !state.rule.pause.is_over(now) || rival.is_some();
        let proven = rival.filter(|rival| rival.is_proven() && now >= rival.young_until);
        if let Some(address) = proven.map(|rival| rival.address) {
            state.warn_of(address);
        }
        self.is_restricted.store(is_restricted, Ordering::Release);
        result
    }

    // Changes.

    /// Judges a handshake that has begun while `earlier` was the master. Returns the connection's master.
    pub(super) fn admit(&self, earlier: &Master, contact: &Contact<'_>) -> Result<Arc<Master>, StepError> {
        self.judge(earlier, contact).map_err(|rejection| {
            if rejection == Rejection::Outdated {
                return StepError::not_sent(MASTER_CHANGED);
            }
            match self.update(|state, now| state.standoff(now)) {
                // `TwoMasters` would end the hold of a renewal that waits for this connection, even in a brief standoff.
                Some(Cause::TwoMasters { detail, .. }) => StepError::refused(Refusal::NotReady, detail),
                _ => StepError::not_sent(format!(
                    "{} is not the master that this keeper uses",
                    shown(contact.address)
                )),
            }
        })
    }

    fn judge(&self, earlier: &Master, contact: &Contact<'_>) -> Result<Arc<Master>, Rejection> {
        self.update(|state, now| {
            let [known, found] = [
                state.rule.run.as_ref().map(|run| &run.reported),
                contact.run.as_ref().ok(),
            ];
            let is_known = known.zip(found).is_some_and(|(known, found)| known.id == found.id);
            // A handshake from before a change counts if it has found the new run. A demotion keeps the run.
            if (earlier.retired.get()).is_some_and(|change| !is_known || *change == Change::Demotion) {
                return Err(Rejection::Outdated);
            }

            let _ = self.alerts.first_contact.set(now);
            let first_contact = self.alerts.first_contact.get().map_or(now, |first| *first);
            // The node that imports a slot is met anew for each redirect, and must not cause a pause each time.
            let config = &earlier.config;
            let can_move = !state.rule.is_plain && !config.is_quorum_node() && !config.asking;
            let known_for = can_move.then(|| now.since(first_contact));
            let from = state.rule.address;
            let runs = state.rule.run.as_ref().map_or(1, |run| run.number);
            let is_first = known.is_none();
            if is_first && found.is_some_and(|run| run.has_lost_replicas) {
                self.hint.notify_one();
            }
            state.run_error = contact.run.as_ref().err().cloned();

            let admission = state.rule.admit(contact, known_for, now);
            let is_new_run = match admission {
                Admission::Join => is_first && state.rule.run.is_some(),
                Admission::Change(change) => change != Change::Demotion,
                Admission::Reject(_) => false,
            };
            if is_new_run && contact.listed.len() > 1 {
                self.survey.request(Some(contact.listed));
            }

            match admission {
                // Probably a proxy whose ids change, but a check of the holds costs little.
                Admission::Join if state.rule.run.as_ref().is_some_and(|run| run.number > runs) => {
                    self.alerts.risks.notify_one();
                }
                Admission::Join => {}
                Admission::Change(change) => {
                    if let Change::Move { .. } = change {
                        tracing::warn!(
                            server = %earlier.config.server(), from = %shown(from), to = %shown(contact.address),
                            "the host name leads to another master; moving there"
                        );
                        state.warned_of.clear();
                    }
                    self.change(state, change, earlier.config.clone());
                }
                Admission::Reject(rejection) => {
                    match rejection {
                        Rejection::Superseded => state.warn_of(contact.address),
                        Rejection::Unordered => self.survey.note_suspect(),
                        _ => {}
                    }
                    return Err(rejection);
                }
            }
            Ok(Arc::clone(&state.master))
        })
    }

    /// Follows the sentinels to this address, where they know these `replicas`. Returns whether that is a failover.
    pub(super) fn follow_sentinels(&self, config: RedisConfig, replicas: u32) -> bool {
        self.update(|state, _| {
            let is_failover = !state.master.config.has_sentinels();
            if is_failover {
                state.rule = MasterRule::new(false);
                self.change(state, Change::Failover, config);
            } else {
                state.master = Master::new(config, 0, None);
            }
            state.master.confirmer.rule().expect_replicas(replicas);
            is_failover
        })
    }

    /// Notes that `master` has returned an error that only a replica returns.
    pub(super) fn note_demotion(&self, master: &Master) {
        self.update(|state, _| {
            if !master.retired.initialized() {
                state.rule.demote();
                self.change(state, Change::Demotion, master.config.clone());
            }
        });
    }

    fn change(&self, state: &mut State, change: Change, config: RedisConfig) {
        let old = Arc::clone(&state.master);
        let _ = old.retired.set(change);
        let confirmer = (!old.has_moved()).then(|| Arc::clone(&old.confirmer));
        state.master = Master::new(config, old.number + 1, confirmer);

        self.changes.send_replace(state.master.number);
        self.alerts.interruptions.fetch_add(1, Ordering::Relaxed);
        // A cluster reports no failovers, which would make the holds on all its other masters doubtful.
        if old.config.of_cluster {
            self.alerts.risks.notify_one();
        }
    }

    // Signs of a change.

    /// Notes that a connection for steps has broken. The server may have restarted, and only a request will tell.
    pub(super) fn note_broken_connection(&self) {
        self.note_overdue_connection();
        self.alerts.interruptions.fetch_add(1, Ordering::Relaxed);
        self.alerts.risks.notify_one();
    }

    pub(super) fn note_overdue_connection(&self) {
        self.update(|state, _| state.rule.note_suspicion());
    }

    /// Notes that a new connection to this address has failed. A master that refuses it is not gone.
    pub(super) fn note_failure(&self, address: Option<SocketAddr>, error: &StepError) {
        self.update(|state, now| {
            state.rule.note_failed_question(address, !error.is_transient(), now);
            match error.cause.is_reply() {
                _ if state.rule.address != address => {}
                true => state.rule.note_refusal(),
                false => state.rule.note_silence(now),
            }
        });
    }

    /// Notes that another server has replied long before the master.
    pub(super) fn note_silence(&self) {
        self.update(|state, now| state.rule.note_silence(now));
    }

    /// Notes a run's reply to `INFO replication`. Its history changes when it gets its first replica.
    ///
    /// A proxy may keep a connection to another run. With that run's history, a promoted replica would seem unrelated.
    pub(super) fn note_history(&self, run_id: Option<&Arc<str>>, info: &Value) {
        if let Some(run) = &mut lock(&self.state).rule.run
            && run_id == Some(&run.reported.id)
            && let Some(history) = info_field(info, "master_replid")
        {
            run.reported.history = Some(history.into());
        }
    }
}

impl State {
    fn warn_of(&mut self, address: Option<SocketAddr>) {
        if self.warned_of.insert(address) {
            tracing::warn!(
                target: SETUP_TARGET,
                server = %self.master.config.server(), master = %shown(self.rule.address), other = %shown(address),
                "the host name leads to two masters, which can grant the same lock; demote one"
            );
        }
    }
}
