use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use super::hold::{Hold, HoldState};
use super::meters::Meters;
use super::waiting::GLANCE;
use crate::base::clock::Moment;
use crate::engine::embedded::{EmbeddedEngine, Participant};
use crate::engine::{Answer, Engine, Lane, Renew, Renewed, StepError};
use crate::error::LossReason;

/// The most holds in one request. The engine makes as many scripts of it as it likes.
const BATCH: usize = 1_000;

/// Holds that are due so soon after others are renewed with them.
const SLACK: Duration = Duration::from_millis(20);

/// The token record lives ten minutes: refreshing it this often keeps it alive.
const TOKEN_REFRESH: Duration = Duration::from_secs(200);

/// The renewal of all holds of one keeper: a state machine that is told the time and says what is due.
///
/// Two drivers run it: [`drive`](Self::drive) on the keeper's own thread, and the embedded engine's clock, which asks
/// before each step.
#[derive(Debug)]
pub(crate) struct Renewal {
    engine: Arc<dyn Engine>,
    meters: Arc<Meters>,
    response_limit: Duration,
    /// Those that are renewed; where the state can move to another server, also those that are not, so that they can be
    /// confirmed there.
    holds: Mutex<BTreeMap<(u64, u64), Arc<Hold>>>,
    can_move: bool,
    /// How often everything was to be looked at, and when the last time.
    moves: AtomicU64,
    moved_at: AtomicU64,
    serial: AtomicU64,
    /// When the driver will look next; an earlier due moment must wake it.
    looks_at: AtomicU64,
    sooner: Notify,
    /// The engine whose clock drives this service instead, if it is the embedded one.
    embedded: OnceLock<Weak<EmbeddedEngine>>,
}

impl Renewal {
    pub(crate) fn new(engine: Arc<dyn Engine>, meters: Arc<Meters>, response_limit: Duration) -> Arc<Self> {
        Arc::new(Self {
            can_move: engine.failovers().is_some(),
            moves: AtomicU64::new(0),
            moved_at: AtomicU64::new(0),
            engine,
            meters,
            response_limit,
            holds: Mutex::default(),
            serial: AtomicU64::new(1),
            looks_at: AtomicU64::new(0),
            sooner: Notify::new(),
            embedded: OnceLock::new(),
        })
    }

    /// Takes care of a hold from now on. A fixed lease needs none, unless its server can be replaced.
    pub(crate) fn add(&self, hold: &Arc<Hold>) {
        if self.cares_for(hold) {
            let serial = self.serial.fetch_add(1, Ordering::Relaxed);
            hold.renewal_serial.store(serial, Ordering::Release);
            let due = if hold.is_provisional {
                // What is over before needs none.
                hold.granted.plus(SLACK)
            } else {
                next_due(hold, hold.granted)
            };
            self.schedule(hold, due);
            // It may have been granted by a server that was replaced before we knew of the grant.
            if self.can_move && hold.granted.as_nanos() <= self.moved_at.load(Ordering::Acquire) {
                self.look_at(hold);
            }
        }
    }

    fn cares_for(&self, hold: &Hold) -> bool {
        self.can_move || hold.spec.terms.lease.is_renewed()
    }

    /// Stops taking care of a hold. A renewal that is on its way may still arrive; the server checks its owner.
    pub(crate) fn remove(&self, hold: &Hold) {
        if self.cares_for(hold) {
            let mut holds = self.lock();
            let due = hold.renewal_due.swap(0, Ordering::AcqRel);
            holds.remove(&(due, hold.renewal_serial.load(Ordering::Acquire)));
        }
    }

    /// The state has moved to another server: every hold is doubtful until it is confirmed there, which is asked at once.
    fn look_at_everything(&self) {
        let now = self.clock_now();
        self.moved_at.fetch_max(now.as_nanos(), Ordering::AcqRel);
        self.moves.fetch_add(1, Ordering::AcqRel);
        let mut holds = self.lock();
        for ((_, serial), hold) in std::mem::take(&mut *holds) {
            hold.doubt();
            hold.renewal_due.store(now.as_nanos().max(1), Ordering::Release);
            holds.insert((now.as_nanos().max(1), serial), hold);
        }
    }

    /// Lets one hold be confirmed at once.
    fn look_at(&self, hold: &Arc<Hold>) {
        hold.doubt();
        self.remove(hold);
        self.schedule(hold, self.clock_now());
    }

    fn schedule(&self, hold: &Arc<Hold>, due: Moment) {
        let due = if hold.spec.terms.lease.is_renewed() {
            due.min(hold.longest_until)
        } else {
            due
        };
        let due = due.as_nanos().max(1);
        {
            let mut holds = self.lock();
            // Under the lock, so that a hold that was given up is never put back: giving up comes before removing.
            if !hold.is_live() {
                return;
            }
            hold.renewal_due.store(due, Ordering::Release);
            holds.insert((due, hold.renewal_serial.load(Ordering::Acquire)), Arc::clone(hold));
        }
        if let Some(engine) = self.embedded.get().and_then(Weak::upgrade) {
            engine.expect(Moment::from_nanos(due));
        } else if due < self.looks_at.load(Ordering::Acquire) {
            self.sooner.notify_one();
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<(u64, u64), Arc<Hold>>> {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn first_due(&self) -> Option<Moment> {
        self.lock().keys().next().map(|(due, _)| Moment::from_nanos(*due))
    }

    /// Takes out what is due by `now`, and what will be within `slack`.
    fn take_due(&self, now: Moment, slack: Duration) -> Vec<Arc<Hold>> {
        let limit = now.plus(slack).as_nanos();
        let mut holds = self.lock();
        let mut due = Vec::new();
        while due.len() < BATCH {
            let Some(entry) = holds.first_entry() else { break };
            if entry.key().0 > limit {
                break;
            }
            let hold = entry.remove();
            hold.renewal_due.store(0, Ordering::Release);
            due.push(hold);
        }
        due
    }

    /// What is to be asked for the holds that are due; those that must not be renewed are sorted out.
    fn prepare(&self, due: Vec<Arc<Hold>>, now: Moment) -> (Vec<Arc<Hold>>, Vec<Renew>) {
        let mut asking = Vec::with_capacity(due.len());
        let mut entries = Vec::with_capacity(due.len());
        for hold in due {
            if matches!(hold.state(now), HoldState::Lost(_)) {
                continue;
            }
            if !hold.is_claimed() {
                // Nobody has taken this turn yet. If nobody does, it is passed on or given back.
                self.schedule(&hold, now.plus(pause_before_repeat(&hold, now)));
                continue;
            }
            // What is not renewed is only looked at: no life is shorter.
            let lease = if hold.spec.terms.lease.is_renewed() {
                hold.spec.terms.milliseconds
            } else {
                1
            };
            entries.push(Renew {
                target: Arc::clone(&hold.target),
                owner: hold.owner.clone(),
                lease,
                longest: hold.longest_lease(lease),
                refresh_token: hold.token_refresh_is_due(now, TOKEN_REFRESH),
                requests: Arc::clone(&hold.requests),
            });
            asking.push(hold);
        }
        (asking, entries)
    }

    fn confirmed(&self, hold: &Arc<Hold>, renewed: Renewed, sent: Moment, now: Moment) {
        match renewed {
            Renewed::Held => {
                self.meters
                    .renewal_slack
                    .record(hold.deadline().since(now).as_secs_f64());
                let trusted = if hold.spec.terms.lease.is_renewed() {
                    hold.spec.terms.trusted()
                } else {
                    Duration::ZERO
                };
                hold.confirm(sent, trusted, now);
                self.schedule(hold, next_due(hold, sent));
            }
            // Taken up again if it is not exchanged after all.
            Renewed::Gone if hold.is_converting() => {}
            Renewed::Gone => {
                hold.lose(LossReason::GoneOnServer);
            }
        }
    }

    /// A renewal without an answer is tried again within the lease; the deadline decides when it is too late.
    fn unanswered(&self, hold: &Arc<Hold>, error: &StepError, now: Moment) {
        tracing::debug!(name = %hold.target.name, owner = %hold.owner, ?error, "repeating a renewal");
        let pause = pause_before_repeat(hold, now).min(Duration::from_millis(500));
        let again = now.plus(pause.mul_f64(0.5 + fastrand::f64() / 2.0));
        // At the deadline the hold is looked at once more, so that its loss is told even if nobody asks.
        self.schedule(hold, again.min(hold.deadline()));
    }

    /// Takes in what came of a request that was made after so many moves.
    fn apply(
        &self,
        asking: &[Arc<Hold>],
        answer: Result<Answer<Vec<Result<Renewed, StepError>>>, StepError>,
        moves: u64,
        now: Moment,
    ) {
        if self.moves.load(Ordering::Acquire) != moves {
            // Whoever answered may be the one that was replaced.
            for hold in asking {
                hold.doubt();
                self.schedule(hold, now);
            }
            return;
        }
        match answer {
            Ok(answer) => {
                for (hold, reply) in asking.iter().zip(answer.reply) {
                    match reply {
                        Ok(renewed) => self.confirmed(hold, renewed, answer.sent, now),
                        Err(error) => self.unanswered(hold, &error, now),
                    }
                }
            }
            Err(error) => {
                for hold in asking {
                    self.unanswered(hold, &error, now);
                }
            }
        }
    }

    /// The driver for engines with a thread of their own. Ends with its task.
    pub(crate) async fn drive(self: Arc<Self>) {
        let mut failovers = self.engine.failovers();
        loop {
            if failovers
                .as_mut()
                .is_some_and(|failovers| failovers.has_changed().unwrap_or(false))
            {
                failovers.as_mut().map(watch::Receiver::mark_unchanged);
                self.look_at_everything();
            }
            let next = self.first_due();
            let now = self.clock_now();
            let looks_at = next.unwrap_or(Moment::FAR);
            self.looks_at.store(looks_at.as_nanos(), Ordering::Release);
            // What was added between looking and saying so did not know that it had to wake us.
            if self.first_due() != next {
                continue;
            }
            if looks_at > now {
                let longest = if next.is_some() {
                    GLANCE
                } else {
                    Duration::from_secs(3600)
                };
                let sleep = tokio::time::sleep(looks_at.since(now).min(longest));
                tokio::select! {
                    () = sleep => {}
                    () = self.sooner.notified() => {}
                    () = changed(failovers.as_mut()) => self.look_at_everything(),
                }
                continue;
            }
            self.renew_due(now);
        }
    }

    fn renew_due(self: &Arc<Self>, now: Moment) {
        // Holds that were taken together are renewed together, except where one server would wait for another.
        let due = self.take_due(now, SLACK);
        let mut groups: BTreeMap<u16, Vec<Arc<Hold>>> = BTreeMap::new();
        for hold in due {
            let group = self.engine.renewal_group(&hold.target);
            groups.entry(group).or_default().push(hold);
        }
        for due in groups.into_values() {
            self.renew_together(due, now);
        }
    }

    /// Asks for holds of one group, beside whatever else is under way.
    fn renew_together(self: &Arc<Self>, due: Vec<Arc<Hold>>, now: Moment) {
        let (asking, entries) = self.prepare(due, now);
        if entries.is_empty() {
            return;
        }
        let renewal = Arc::clone(self);
        let moves = self.moves.load(Ordering::Acquire);
        // A slow request must not delay the next one, which may be more urgent, and its answer is nobody else's.
        drop(tokio::spawn(async move {
            let limit = asking
                .iter()
                .map(|hold| hold.deadline().since(now))
                .min()
                .unwrap_or(renewal.response_limit)
                .clamp(Duration::from_millis(5), renewal.response_limit);
            let answer = renewal.engine.ask(Lane::Background, entries, limit).await;
            renewal.apply(&asking, answer, moves, renewal.clock_now());
        }));
    }

    /// Lets the embedded engine's clock drive this service.
    pub(crate) fn join(self: &Arc<Self>, engine: &Arc<EmbeddedEngine>) {
        if self.embedded.set(Arc::downgrade(engine)).is_ok() {
            let participant: Weak<Self> = Arc::downgrade(self);
            engine.enroll(participant);
        }
    }

    fn clock_now(&self) -> Moment {
        Moment::of(&**self.engine.clock())
    }
}

/// How long to wait before a hold is asked for again that should have been renewed by now.
fn pause_before_repeat(hold: &Hold, now: Moment) -> Duration {
    let left = hold.deadline().since(now);
    (hold.spec.terms.renewal_period() / 8).min((left / 8).max(Duration::from_millis(1)))
}

/// When to ask for a hold again that was confirmed by a request of `sent`.
fn next_due(hold: &Hold, sent: Moment) -> Moment {
    if hold.spec.terms.lease.is_renewed() {
        sent.plus(hold.spec.terms.renewal_period())
    } else {
        // Looked at again only if its server is replaced. When it is over, it is forgotten.
        hold.deadline().plus(2 * SLACK)
    }
}

/// Ends when the state has moved.
async fn changed(failovers: Option<&mut watch::Receiver<u64>>) {
    let moved = async { failovers?.changed().await.ok() };
    if moved.await.is_none() {
        std::future::pending::<()>().await;
    }
}

impl Participant for Renewal {
    fn next_due(&self) -> Option<Moment> {
        self.first_due()
    }

    fn run_due(&self, at: Moment, engine: &EmbeddedEngine) {
        let due = self.take_due(at, Duration::ZERO);
        let (asking, entries) = self.prepare(due, at);
        if !entries.is_empty() {
            self.apply(&asking, engine.perform_at(at, entries), 0, at);
        }
    }
}
