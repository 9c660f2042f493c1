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
//! - [`survey`] makes the first acquire wait for that, and a [`standoff`] stops all acquires.
//! - [`lookups`] sets the pace of the lookout.
//! - [`membership`] tells the nodes of the keeper's cluster from other servers.

mod former;
pub(super) mod lookout;
mod lookups;
pub(super) mod membership;
mod pause;
mod question;
mod rule;
pub(crate) mod run;
mod standoff;
mod survey;

use std::future::pending;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::Value;
use tokio::sync::{Notify, SetOnce};

pub(super) use self::rule::Contact;
use self::rule::{Admission, Comparison, MasterRule, Rejection};
use self::run::ServerRun;
use self::survey::Survey;
use super::config::RedisConfig;
use super::confirmation::Confirmer;
use super::reply::info_field;
use crate::base::clock::{Clock, Moment};
use crate::base::random::HashSet;
use crate::base::{SETUP_TARGET, lock, watch};
use crate::engine::{Action, BarrierAction, Cause, Step, StepError, WRITER};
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
    clock: Arc<dyn Clock>,
}

struct State {
    master: Arc<Master>,
    rule: MasterRule,
    /// Why the latest handshake has not told its run.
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
            clock: Arc::clone(clock),
        })
    }

    /// The master to which new connections go.
    pub(super) fn get(&self) -> Arc<Master> {
        Arc::clone(&lock(&self.state).master)
    }

    /// Where the master was last reached, if it has told its run.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        lock(&self.state).rule.address
    }

    /// The master's run. `None` before the first handshake, and an error if the latest has not told it.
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

        let is_restricted = !state.rule.pause.is_over(now) || !state.rule.rivals.is_empty();
        self.is_restricted.store(is_restricted, Ordering::Release);
        result
    }

    // Changes.

    /// Judges a handshake that has begun while `earlier` was the master. Returns the connection's master.
    pub(super) fn admit(&self, earlier: &Master, contact: &Contact<'_>) -> Result<Arc<Master>, StepError> {
        self.update(|state, now| {
            let [known, found] = [
                state.rule.run.as_ref().map(|run| &run.reported),
                contact.run.as_ref().ok(),
            ];
            let is_known = known.zip(found).is_some_and(|(known, found)| known.id == found.id);
            // Several handshakes find the same restart. But one that predates a demotion has a wrong role.
            if (earlier.retired.get()).is_some_and(|change| !is_known || *change == Change::Demotion) {
                return Err(StepError::not_sent(MASTER_CHANGED));
            }

            let _ = self.alerts.first_contact.set(now);
            let first_contact = self.alerts.first_contact.get().map_or(now, |first| *first);
            // The keeper forgets the node that imports a slot again and again, and must not pause there each time.
            let known_for = if earlier.config.asking {
                Duration::ZERO
            } else {
                now.since(first_contact)
            };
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
                self.survey.request(contact.listed);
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
                Admission::Reject(rejection) => return Err(state.rejected(rejection, contact.address)),
            }
            Ok(Arc::clone(&state.master))
        })
    }

    /// Notes how the data of a rejected server compare with those of `master`.
    fn note_comparison(&self, master: &Master, contact: &Contact<'_>, comparison: Comparison) {
        self.update(|state, now| {
            if !master.retired.initialized() {
                state.rule.note_comparison(contact, comparison, now);
                if matches!(
                    comparison,
                    Comparison::OtherData | Comparison::Refused | Comparison::PutOff
                ) {
                    state.warn_of(contact.address);
                }
            }
        });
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

    /// Notes a reply of `master` to `INFO replication`. Its history changes when it gets its first replica.
    pub(super) fn note_history(&self, master: &Master, info: &Value) {
        if let Some(run) = &mut lock(&self.state).rule.run
            && !master.retired.initialized()
        {
            run.reported.history = info_field(info, "master_replid")
                .map(Arc::from)
                .or(run.reported.history.take());
        }
    }

    // Restrictions.

    pub(super) fn is_restricted(&self) -> bool {
        self.is_restricted.load(Ordering::Acquire)
    }

    /// Fails if a standoff forbids the step. A release harms nobody, and running work goes on until it lasts.
    pub(super) fn check_standoff(&self, step: &Step) -> Result<(), StepError> {
        if !self.is_restricted() {
            return Ok(());
        }
        self.update(|state, _| match step {
            Step::Release(_) | Step::ReturnTicket(_) => Ok(()),
            _ if serves_running_work(step) && !state.rule.rivals.has_lasting() => Ok(()),
            _ => state.standoff().map_or(Ok(()), |cause| Err(StepError::none(cause))),
        })
    }

    /// Fails while acquires must wait. Returns `false` if a pause is due, but begins only with the next script.
    pub(super) fn check_pause(&self, server: &str) -> Result<bool, StepError> {
        let result = self.update(|state, now| match state.standoff() {
            Some(cause) => Err(cause),
            // The nodes of a quorum have a quarantine instead.
            None if state.master.config.is_quorum_node() => Ok(true),
            None if state.rule.pause.awaits_script() => Ok(false),
            None => state.rule.pause.cause(server, now).map_or(Ok(true), Err),
        });
        result.map_err(StepError::none)
    }

    /// Notes that the master has run a script, or has refused it because it was not ready.
    pub(super) fn note_script(&self, has_run: bool) {
        self.update(|state, now| state.rule.pause.note_script(has_run, now));
    }
}

impl State {
    fn rejected(&mut self, rejection: Rejection, address: Option<SocketAddr>) -> StepError {
        if matches!(rejection, Rejection::Stranger | Rejection::Unordered) {
            return StepError::not_sent(format!("{} is not the master that this keeper uses", shown(address)));
        }
        self.warn_of(address);
        StepError::refused(Refusal::NotReady, self.two_masters(address))
    }

    fn warn_of(&mut self, address: Option<SocketAddr>) {
        if self.warned_of.insert(address) {
            tracing::warn!(
                target: SETUP_TARGET,
                server = %self.master.config.server(), master = %shown(self.rule.address), other = %shown(address),
                "the host name leads to two masters, which can grant the same lock; demote one"
            );
        }
    }

    fn standoff(&self) -> Option<Cause> {
        let rivals = &self.rule.rivals;
        (!rivals.is_empty()).then(|| Cause::TwoMasters(self.two_masters(rivals.first_address())))
    }

    fn two_masters(&self, other: Option<SocketAddr>) -> String {
        format!(
            "{} has led to two masters, which can grant the same lock: to {} and to {}; if both are still up, demote \
             one (see \"Demoting one of two masters\" in the guide's Maintenance chapter)",
            self.master.config.server(),
            shown(self.rule.address),
            shown(other)
        )
    }
}

fn serves_running_work(step: &Step) -> bool {
    match step {
        Step::Operate(operation) => matches!(
            operation.action,
            Action::RaiseMark { .. } | Action::Barrier(BarrierAction::Heartbeat { .. })
        ),
        // A downgrade, or a transfer by a live holder. An upgrade takes more, and a detached hold may be elsewhere.
        Step::Acquire(acquire) => acquire.is_by_live_holder() && acquire.target.spec != &WRITER,
        _ => matches!(step, Step::Renew(_)),
    }
}

fn shown(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string())
}
