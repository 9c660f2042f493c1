//! The embedded engine: it keeps the state in this process, and is the specification for the scripts.
//!
//! Each [object](crate::backend::recipes) defines what its steps do to the [`Store`]. The engine has no thread and no timer.
//! Instead, the [`timeline`] runs due work whenever the engine is used. It reads the clock of the runtime that created
//! it, so it follows tokio's paused clock.

mod clock;
mod inspect;
mod timeline;

#[cfg(test)]
pub(crate) mod tests;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use self::clock::RuntimeClock;
use self::timeline::Timeline;
use crate::backend::recipes::keys::name_of;
use crate::backend::recipes::steps_of;
use crate::backend::recipes::store::Store;
use crate::backend::recipes::store::keyspace::{Keyspace, Now};
use crate::base::clock::{Clock, Moment, unix_time};
use crate::base::lock;
use crate::base::pattern::Pattern;
use crate::base::process::Process;
use crate::engine::{
    Answer, Cursor, Engine, ForceRelease, IDEMPOTENCY_TTL, InFlightRequests, Inspect, ConnectionKind, Listing, Operation,
    Outcome, ProcessFuture, ProcessList, ProcessRequest, Renew, Reply, SignalChange, SignalTable, Step, StepError,
    StepFuture, Subscription, Target, Topic, TypedStep,
};

pub(crate) use self::timeline::ScheduledWork;

/// Keeps the state in this process. Several keepers may share one, as several processes share a server.
pub(crate) struct EmbeddedEngine {
    clock: Arc<dyn Clock>,
    /// The clock's reading at creation. `epoch` is the server time then, in microseconds since 1970.
    origin: Moment,
    epoch: AtomicU64,
    state: Mutex<EmbeddedState>,
    timeline: Timeline,
    signals: Arc<SignalTable>,
    steps: AtomicU64,
}

struct EmbeddedState {
    keyspace: Keyspace,
    /// The time of the latest step. No later step runs at an earlier time.
    reached: Moment,
    has_timed_turns: bool,
}

impl EmbeddedEngine {
    /// An empty engine, on the clock of the runtime it is called in; outside of one, on the system's.
    pub(crate) fn new() -> Self {
        Self::on(Arc::new(RuntimeClock::new()))
    }

    /// An empty engine on a clock of the caller's.
    pub(crate) fn on(clock: Arc<dyn Clock>) -> Self {
        // Tokens must rise across restarts.
        let epoch = unix_time();
        #[cfg(feature = "__simulation")]
        let epoch = crate::base::random::seeded::start_time().unwrap_or(epoch);
        // Whole milliseconds, so that rounding never lengthens a TTL in virtual time.
        Self::on_since(clock, u64::try_from(epoch.as_millis() * 1_000).unwrap_or(0))
    }

    /// An empty engine whose server time starts at `epoch`, in microseconds since 1970.
    fn on_since(clock: Arc<dyn Clock>, epoch: u64) -> Self {
        let origin = Moment::of(&*clock);
        Self {
            clock,
            origin,
            epoch: AtomicU64::new(epoch),
            state: Mutex::new(EmbeddedState {
                keyspace: Keyspace::default(),
                reached: origin,
                has_timed_turns: true,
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
    pub(crate) fn listen(&self, channel: &str) -> Subscription {
        self.signals.subscribe(channel)
    }

    /// Never reserves a free lock for other waiters. On a manual clock, their turn would not end.
    pub(crate) fn disable_timed_turns(&self) {
        self.state().has_timed_turns = false;
    }

    /// Registers scheduled work until it is dropped.
    pub(crate) fn enroll(&self, work: Weak<dyn ScheduledWork>) {
        self.timeline.enroll(work);
    }

    /// Announces that scheduled work is due at this time.
    pub(crate) fn expect(&self, due: Moment) {
        self.timeline.expect(due);
    }

    /// Runs all work that is due, and returns the time reached.
    pub(crate) fn settle(&self) -> Moment {
        let now = Moment::of(&*self.clock);
        if self.timeline.advance_to(now, self) {
            now
        } else {
            self.state().reached
        }
    }

    /// The server time: the wall clock at the engine's creation, and from then on the engine's own clock.
    pub(crate) fn unix_time(&self) -> Duration {
        Duration::from_micros(self.server_time(self.settle()))
    }

    /// Performs a step at its due time. Only [`ScheduledWork::run_due`] calls this.
    pub(crate) fn perform_at<S: TypedStep>(&self, at: Moment, step: S) -> Result<Answer<S::Reply>, StepError> {
        self.run(step.into(), at)?.of::<S>()
    }

    /// Performs a step now, after everything that was due before. If some is still pending, at the time reached.
    pub(crate) fn perform_now<S: TypedStep>(&self, step: S) -> Result<Answer<S::Reply>, StepError> {
        self.run(step.into(), self.settle())?.of::<S>()
    }

    fn run(&self, step: Step, at: Moment) -> Result<Answer, StepError> {
        self.steps.fetch_add(1, Ordering::Relaxed);
        let mut state = self.state();
        let at = state.reached.max(at);
        state.reached = at;
        let now = Now {
            at,
            server_time: self.server_time(at),
        };
        let has_timed_turns = state.has_timed_turns;
        let mut store = Store::new(&mut state.keyspace, now, &self.signals, has_timed_turns);
        let reply = dispatch(step, &mut store);
        let outbox = store.outbox;
        drop(state);
        for (channel, message) in outbox {
            message.deliver(&self.signals, &channel);
        }
        Ok(Answer::new(reply?, at, now.server_time))
    }

    /// Advances the state to `due`, and returns the time reached.
    fn reach(&self, due: Moment) -> Moment {
        let mut state = self.state();
        state.reached = state.reached.max(due);
        state.reached
    }

    fn state(&self) -> MutexGuard<'_, EmbeddedState> {
        lock(&self.state)
    }

    fn server_time(&self, at: Moment) -> u64 {
        let elapsed = u64::try_from(at.since(self.origin).as_micros()).unwrap_or(u64::MAX);
        self.epoch.load(Ordering::Relaxed).saturating_add(elapsed)
    }
}

/// Dispatches a step to its object.
pub(crate) fn dispatch(step: Step, store: &mut Store<'_>) -> Result<Reply, StepError> {
    Ok(match step {
        Step::Acquire(step) => {
            record_request(&step.requests, store.now.at);
            Reply::Acquired(steps_of(step.target.spec).acquire(store, &step)?)
        }
        Step::Renew(entries) => {
            let mut renew = |entry: &Renew| {
                record_request(&entry.requests, store.now.at);
                Ok(steps_of(entry.target.spec).renew(store, entry))
            };
            Reply::Renewed(entries.iter().map(&mut renew).collect())
        }
        Step::Release(step) => Reply::Released(steps_of(step.target.spec).release(store, &step)?),
        Step::ForceRelease(ForceRelease(target)) => {
            Reply::ForceReleased(steps_of(target.spec).force_release(store, &target)?)
        }
        Step::Operate(step) => {
            record_request(&step.requests, store.now.at);
            Reply::Operated(operate(store, &step)?)
        }
        Step::Inspect(Inspect(name)) => Reply::Inspected(Box::new(inspect::inspect(store, &name))),
    })
}

/// Runs an operation. A change runs only once per idempotency key.
fn operate(store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
    let key = step
        .action
        .is_change()
        .then(|| step.target.result_key(&step.idempotency_key));
    if let Some(result) = key.as_ref().and_then(|key| store.number(key)) {
        return Ok(Outcome::Number(result));
    }
    let outcome = steps_of(step.target.spec).operate(store, step)?;
    if let (Some(key), Outcome::Number(result)) = (&key, &outcome) {
        store.put_text(key, &result.to_string(), IDEMPOTENCY_TTL);
    }
    Ok(outcome)
}

/// Records a request that is answered at once, so that its sending time is known.
fn record_request(requests: &InFlightRequests, at: Moment) {
    requests.sending(at).answered();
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
    fn perform(&self, _connection_kind: ConnectionKind, step: Step, _limit: Duration) -> StepFuture<'_> {
        Box::pin(async move { self.perform_now(step) })
    }

    /// All names in one step, whether they match or not.
    fn list<'a>(&'a self, _cursor: Cursor, _pattern: &'a Pattern, _limit: Duration) -> Listing<'a> {
        let now = self.settle();
        self.steps.fetch_add(1, Ordering::Relaxed);
        let keys = self.state().keyspace.keys(now);
        let names: Vec<_> = keys.iter().filter_map(|key| name_of(key)).map(str::to_owned).collect();
        Box::pin(async move { Ok((names, None)) })
    }

    /// All keepers of this engine are in the calling process.
    fn processes(&self, request: ProcessRequest, _limit: Duration) -> ProcessFuture<'_> {
        let mut process = Process::current();
        process.connected = Some(true);
        let list = match request {
            ProcessRequest::Read(id) => ProcessList::of(id, process, false),
            ProcessRequest::Record(_) | ProcessRequest::ListConnected => ProcessList::default(),
        };
        Box::pin(async move { Ok(list) })
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        self.signals.subscribe(&target.channel_of(topic))
    }

    fn round_trips(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }
}
