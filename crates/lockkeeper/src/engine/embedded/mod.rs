//! The embedded engine: the specification of every step, in plain Rust, inside one process.
//!
//! Each [object](super::object) says what a step does to the [`keyspace`]. It has no thread and no timer: [`timeline`] brings what is due up to date whenever
//! somebody looks, on the clock of the runtime in which the engine was made, so that it honours tokio's paused clock.

mod answer;
mod clock;
mod inspect;
mod timeline;

#[cfg(test)]
pub(crate) mod tests;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use self::clock::RuntimeClock;
use self::timeline::Timeline;
use super::{
    Answer, Cursor, Engine, ForceRelease, InFlightRequests, Inspect, Lane, Listing, Operation, Outcome, Renew, Reply,
    SignalChange, SignalTable, Step, StepError, StepFuture, Subscription, Target, Topic, TypedStep,
};
use crate::base::clock::{Clock, Moment};
use crate::engine::object::steps_of;
use crate::engine::store::Store;
use crate::engine::store::keyspace::{Keyspace, Now};

pub(crate) use self::timeline::Participant;

/// Keeps the state in this process. Several keepers may share one, as several processes share a server.
pub(crate) struct EmbeddedEngine {
    clock: Arc<dyn Clock>,
    /// The clock's reading when the engine was made, and what the server's time was then, in microseconds since 1970.
    origin: Moment,
    epoch: u64,
    state: Mutex<State>,
    timeline: Timeline,
    signals: Arc<SignalTable>,
    steps: AtomicU64,
}

struct State {
    keyspace: Keyspace,
    /// The latest moment at which anything was done; the state never goes back behind it.
    reached: Moment,
}

impl EmbeddedEngine {
    /// An empty engine, on the clock of the runtime it is called in; outside of one, on the system's.
    pub(crate) fn new() -> Self {
        Self::on(Arc::new(RuntimeClock::new()))
    }

    /// An empty engine on a clock of the caller's.
    pub(crate) fn on(clock: Arc<dyn Clock>) -> Self {
        let epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::on_since(clock, u64::try_from(epoch.as_micros()).unwrap_or(0))
    }

    /// An empty engine whose server's time is now `epoch`, in microseconds since 1970.
    fn on_since(clock: Arc<dyn Clock>, epoch: u64) -> Self {
        let origin = Moment::of(&*clock);
        Self {
            clock,
            origin,
            epoch,
            state: Mutex::new(State {
                keyspace: Keyspace::default(),
                reached: origin,
            }),
            timeline: Timeline::new(),
            signals: Arc::new(SignalTable::new(|change| {
                // There is no connection that could be slow or cut.
                if let SignalChange::First(channel) = change {
                    channel.set_live(true);
                }
            })),
            steps: AtomicU64::new(0),
        }
    }

    /// Subscribes to a channel by its name.
    #[cfg(test)]
    pub(crate) fn listen(&self, channel: &Arc<str>) -> Subscription {
        self.signals.subscribe(channel)
    }

    /// Lets a participant take part in virtual time for as long as it lives.
    pub(crate) fn enroll(&self, participant: Weak<dyn Participant>) {
        self.timeline.enroll(participant);
    }

    /// Some participant has something to do at `due`, earlier than it told before.
    pub(crate) fn expect(&self, due: Moment) {
        self.timeline.expect(due);
    }

    /// Performs a step at a due moment: for participants, while they run what is due.
    pub(crate) fn perform_at<S: TypedStep>(&self, at: Moment, step: S) -> Result<Answer<S::Reply>, StepError> {
        self.run(step.into(), |reached| reached.max(at))?.of::<S>()
    }

    /// Performs a step now, after everything that was due before.
    pub(crate) fn perform_now<S: TypedStep>(&self, step: S) -> Result<Answer<S::Reply>, StepError> {
        let now = Moment::of(&*self.clock);
        let is_advanced = self.timeline.advance_to(now, self);
        // Without that something due before is still to be run: the step belongs to the moment that has been reached.
        let moment = |reached: Moment| if is_advanced { reached.max(now) } else { reached };
        self.run(step.into(), moment)?.of::<S>()
    }

    fn run(&self, step: Step, moment: impl FnOnce(Moment) -> Moment) -> Result<Answer, StepError> {
        self.steps.fetch_add(1, Ordering::Relaxed);
        let mut state = self.state();
        let at = moment(state.reached);
        state.reached = at;
        let now = Now {
            at,
            server_time: self.server_time(at),
        };
        let mut store = Store::new(&mut state.keyspace, now, &self.signals);
        let reply = take(step, &mut store);
        let outbox = store.into_outbox();
        drop(state);
        outbox.publish(&self.signals);
        Ok(Answer {
            reply: reply?,
            sent: at,
            server_time: now.server_time,
        })
    }

    /// Moves the state on to a due moment, and tells the moment that is now reached.
    fn reach(&self, due: Moment) -> Moment {
        let mut state = self.state();
        state.reached = state.reached.max(due);
        state.reached
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn server_time(&self, at: Moment) -> u64 {
        let elapsed = u64::try_from(at.since(self.origin).as_micros()).unwrap_or(u64::MAX);
        self.epoch.saturating_add(elapsed)
    }
}

/// Does what the step says, by the object that it is for.
fn take(step: Step, store: &mut Store<'_>) -> Result<Reply, StepError> {
    Ok(match step {
        Step::Acquire(step) => {
            note_copy(&step.requests, store.now.at);
            Reply::Acquired(steps_of(step.target.spec).acquire(store, &step)?)
        }
        Step::Renew(entries) => {
            let mut renew = |entry: &Renew| {
                note_copy(&entry.requests, store.now.at);
                Ok(steps_of(entry.target.spec).renew(store, entry))
            };
            Reply::Renewed(entries.iter().map(&mut renew).collect())
        }
        Step::Release(step) => Reply::Released(steps_of(step.target.spec).release(store, &step)?),
        Step::ForceRelease(ForceRelease(target)) => {
            Reply::ForceReleased(steps_of(target.spec).force_release(store, &target)?)
        }
        Step::Operate(step) => {
            note_copy(&step.requests, store.now.at);
            Reply::Operated(operate(store, &step)?)
        }
        Step::Inspect(Inspect(name)) => Reply::Inspected(inspect::inspect(store, &name)),
    })
}

/// An operation, whose answer is kept if it changed something.
fn operate(store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
    let kept = step.action.is_change().then(|| step.target.result_key(&step.mark));
    if let Some(key) = &kept
        && let Some(answer) = answer::known(store, key)
    {
        return Ok(answer);
    }
    let outcome = steps_of(step.target.spec).operate(store, step)?;
    if let Some(key) = &kept {
        answer::keep(store, key, &outcome);
    }
    Ok(outcome)
}

/// A copy that is answered at once: it only tells when the first one was sent.
fn note_copy(requests: &InFlightRequests, at: Moment) {
    requests.sending(at, 0).answered();
}

impl fmt::Debug for EmbeddedEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmbeddedEngine").finish_non_exhaustive()
    }
}

impl Engine for EmbeddedEngine {
    fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// Answers at the first poll; the limit cannot be reached.
    fn perform(&self, _lane: Lane, step: Step, _limit: Duration) -> StepFuture<'_> {
        Box::pin(async move { self.perform_now(step) })
    }

    /// All keys in one step, whether they match or not.
    fn list<'a>(&'a self, _cursor: Cursor, _pattern: &'a str, _limit: Duration) -> Listing<'a> {
        let now = self.settle();
        self.steps.fetch_add(1, Ordering::Relaxed);
        let keys = self.state().keyspace.keys(now);
        Box::pin(async move { Ok((keys, None)) })
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        self.signals.subscribe(&target.channel_of(topic))
    }

    fn is_immediate(&self) -> bool {
        true
    }

    fn hands_off(&self) -> bool {
        true
    }

    fn settle(&self) -> Moment {
        let now = Moment::of(&*self.clock);
        if self.timeline.advance_to(now, self) {
            now
        } else {
            self.state().reached
        }
    }

    fn round_trips(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }
}
