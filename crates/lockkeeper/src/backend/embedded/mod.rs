//! The embedded engine, which stores the objects in this process and needs no server.
//!
//! Users run their tests on it, and it is the specification with which the Lua scripts are compared. It holds an
//! in-memory model of Redis, and each [object](crate::backend::recipes) defines what its steps do to that [`Store`].
//!
//! The engine has no thread and no timer. Work that is due at a certain time, such as a renewal, is registered with the
//! [`timeline`]. Whenever the engine is used, it first runs the work that has become due, each piece as of the time
//! when it was due. So a held lock survives even if a test advances the clock by an hour at once.
//!
//! By default the engine reads the clock of the runtime that created it, so it follows tokio's paused clock.

mod clock;
mod inspect;
mod link;
mod timeline;

#[cfg(test)]
pub(crate) mod tests;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use self::clock::RuntimeClock;
use self::timeline::Timeline;
use crate::backend::recipes::keys::name_of;
use crate::backend::recipes::store::Store;
use crate::backend::recipes::store::keyspace::{Keyspace, Now};
use crate::backend::recipes::{return_ticket, steps_of};
use crate::base::clock::{Clock, Moment, unix_time};
use crate::base::pattern::Pattern;
use crate::base::process::Process;
use crate::base::{Locked, lock};
use crate::engine::{
    Answer, Cursor, Engine, ForceRelease, IDEMPOTENCY_TTL_MS, InFlightRequests, KnownProcess, Listing, Operation,
    Outcome, ProcessFuture, ProcessList, ProcessRequest, Reply, SignalChange, SignalTable, Step, StepError, StepFuture,
    StepOrigin, Subscription, Target, Topic, TypedStep,
};

pub(crate) use self::link::EmbeddedLink;
pub(crate) use self::timeline::ScheduledWork;

/// The engine that stores the objects in this process. Several keepers may share one, as processes share a server.
pub(crate) struct EmbeddedEngine {
    clock: Arc<dyn Clock>,
    /// The clock's reading when the engine was created.
    origin: Moment,
    /// The time of the modelled server at `origin`, in microseconds since 1970. Only tests change it, to make that
    /// server's clock step back.
    epoch: AtomicU64,
    state: Mutex<EmbeddedState>,
    timeline: Timeline,
    signals: Arc<SignalTable>,
    /// The number of steps and listings so far, which the engine reports as its round trips.
    steps: AtomicU64,
}

struct EmbeddedState {
    keyspace: Keyspace,
    /// The subscriptions that messages can reach: the engine's own, and those of each link that is not cut.
    subscribers: Arc<Vec<Arc<SignalTable>>>,
    /// The time at which the latest step or scheduled work has run. A step that was due earlier runs at this time
    /// instead, so that the modelled server's clock never goes back.
    reached: Moment,
    /// Whether a free object may be kept for certain waiters. See [`EmbeddedEngine::disable_timed_turns`].
    has_timed_turns: bool,
}

impl EmbeddedEngine {
    /// Creates an empty engine on the clock of the current runtime, or on the system's clock outside a runtime.
    pub(crate) fn new() -> Self {
        Self::on(Arc::new(RuntimeClock::new()))
    }

    /// Creates an empty engine on the given clock.
    pub(crate) fn on(clock: Arc<dyn Clock>) -> Self {
        // Fencing tokens come from the server time. It starts at the wall clock, so that tokens rise across restarts.
        let epoch = unix_time();
        #[cfg(feature = "__simulation")]
        let epoch = crate::base::random::seeded::start_time().unwrap_or(epoch);

        // Drop the fraction of a millisecond. With it, rounding the server time to milliseconds could lengthen a TTL,
        // which a test on a paused clock would notice.
        Self::on_since(clock, u64::try_from(epoch.as_millis() * 1_000).unwrap_or(0))
    }

    /// Creates an empty engine whose server time starts at `epoch`, in microseconds since 1970.
    fn on_since(clock: Arc<dyn Clock>, epoch: u64) -> Self {
        let origin = Moment::of(&*clock);
        let signals = signal_table();

        Self {
            clock,
            origin,
            epoch: AtomicU64::new(epoch),
            state: Mutex::new(EmbeddedState {
                keyspace: Keyspace::default(),
                subscribers: Arc::new(vec![Arc::clone(&signals)]),
                reached: origin,
                has_timed_turns: true,
            }),
            timeline: Timeline::new(),
            signals,
            steps: AtomicU64::new(0),
        }
    }

    /// Subscribes to a channel by its name.
    #[cfg(test)]
    pub(crate) fn listen(&self, channel: &str) -> Subscription {
        self.signals.subscribe(channel)
    }

    /// Turns off yields and the ticket queue's turns, which briefly reserve a free lock for certain waiters.
    ///
    /// Call this if the engine has a manual clock, which moves only when a test advances it. Such a reservation would
    /// never end there by itself, and other waiters would keep finding the free lock busy.
    pub(crate) fn disable_timed_turns(&self) {
        self.state().has_timed_turns = false;
    }

    /// Registers scheduled work, such as a keeper's renewals, until the last `Arc` of that work is dropped.
    pub(crate) fn enroll(&self, work: Weak<dyn ScheduledWork>) {
        self.timeline.enroll(work);
    }

    /// Tells the engine that some registered work is due at `due`.
    ///
    /// The engine looks for work only from the earliest due time that it knows. So call this whenever work becomes due
    /// earlier than before.
    pub(crate) fn expect(&self, due: Moment) {
        self.timeline.expect(due);
    }

    /// Runs the scheduled work that is due, such as renewals, and returns the time at which the next step should run.
    ///
    /// That is normally the current time. But some due work may be left, for example because there was too much for one
    /// call. The result is then the earlier time up to which the work has run. If the step ran at the current time
    /// instead, it could find a held lock expired, only because that lock's renewals have not run yet.
    pub(crate) fn run_due_work(&self) -> Moment {
        let now = Moment::of(&*self.clock);
        if self.timeline.advance_to(now, self) {
            now
        } else {
            self.state().reached
        }
    }

    /// The server time. It starts at the wall clock when the engine is created, and then follows the engine's clock.
    pub(crate) fn unix_time(&self) -> Duration {
        Duration::from_micros(self.server_time(self.run_due_work()))
    }

    /// Performs a step as of the time `at`, when it was due. Only [`ScheduledWork::run_due`] calls this.
    pub(crate) fn perform_at<S: TypedStep>(&self, at: Moment, step: S) -> Result<Answer<S::Reply>, StepError> {
        self.run(step.into(), at)?.of::<S>()
    }

    pub(crate) fn perform_now<S: TypedStep>(&self, step: S) -> Result<Answer<S::Reply>, StepError> {
        self.run(step.into(), self.run_due_work())?.of::<S>()
    }

    /// Performs a step at `at`, or at the time of the latest step if that is later. Then delivers its messages.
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
        let subscribers = Arc::clone(&state.subscribers);
        let mut store = Store::new(&mut state.keyspace, now, &subscribers, has_timed_turns);
        let reply = dispatch(step, &mut store);

        // The step's messages are delivered after the state is unlocked, because a subscriber may run a step at once.
        let outbox = store.outbox;
        drop(state);
        for (channel, message) in outbox {
            for table in subscribers.iter() {
                message.clone().deliver(table, &channel);
            }
        }

        Ok(Answer::new(reply?, at).ran_at(now.server_time))
    }

    /// Moves `reached` forward to `due`, and returns the new value. The timeline calls this before it runs due work.
    fn reach(&self, due: Moment) -> Moment {
        let mut state = self.state();
        state.reached = state.reached.max(due);
        state.reached
    }

    fn state(&self) -> Locked<'_, EmbeddedState> {
        lock(&self.state)
    }

    fn server_time(&self, at: Moment) -> u64 {
        let elapsed = u64::try_from(at.since(self.origin).as_micros()).unwrap_or(u64::MAX);
        self.epoch.load(Ordering::Relaxed).saturating_add(elapsed)
    }
}

/// Creates a table whose channels are live at once, because no server has to confirm a subscription.
fn signal_table() -> Arc<SignalTable> {
    Arc::new(SignalTable::new(|change| {
        if let SignalChange::First(channel) = change {
            channel.set_live(true);
        }
    }))
}

/// Performs a step on the store, with the Rust model of its object.
pub(crate) fn dispatch(step: Step, store: &mut Store<'_>) -> Result<Reply, StepError> {
    Ok(match step {
        Step::Acquire(step) => {
            note_answered_request(&step.requests, store.now.at);
            Reply::Acquired(steps_of(step.target.spec).acquire(store, &step)?)
        }
        Step::Renew(entries) => {
            let mut results = Vec::with_capacity(entries.len());
            for entry in &entries {
                note_answered_request(&entry.requests, store.now.at);
                results.push(Ok(steps_of(entry.target.spec).renew(store, entry)));
            }
            Reply::Renewed(results)
        }
        Step::Release(step) => Reply::released(steps_of(step.target.spec).release(store, &step)?),
        Step::ForceRelease(ForceRelease(target)) => {
            Reply::ForceReleased(steps_of(target.spec).force_release(store, &target)?)
        }
        Step::ReturnTicket(step) => {
            return_ticket(store, &step);
            Reply::TicketReturned
        }
        Step::Operate(step) => {
            note_answered_request(&step.requests, store.now.at);
            Reply::Operated(operate(store, &step)?)
        }
        Step::Inspect(step) => Reply::Inspected(Box::new(inspect::inspect(store, &step))),
    })
}

/// Performs an operation, such as counting a latch down.
///
/// If a second run would change the object again, the result is stored under the operation's idempotency key. A retry
/// then gets that result, and does not run.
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
        store.put_text(key, &result.to_string(), IDEMPOTENCY_TTL_MS);
    }
    Ok(outcome)
}

/// Notes a request as sent and answered at the same moment `at`, because there is no network in between.
fn note_answered_request(requests: &InFlightRequests, at: Moment) {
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

    /// Performs the step when the future is first polled, so it never times out.
    fn perform(&self, _origin: StepOrigin, step: Step, _timeout: Duration) -> StepFuture<'_> {
        Box::pin(async move { self.perform_now(step) })
    }

    /// Returns all names in one page. It ignores the pattern, as `Engine::list` allows.
    fn list<'a>(&'a self, _cursor: Cursor, _pattern: &'a Pattern, _timeout: Duration) -> Listing<'a> {
        let now = self.run_due_work();
        self.steps.fetch_add(1, Ordering::Relaxed);
        let keys = self.state().keyspace.keys(now);
        let names: Vec<_> = keys.iter().filter_map(|key| name_of(key)).map(str::to_owned).collect();
        let next_page = None;
        Box::pin(async move { Ok((names, next_page)) })
    }

    /// Describes every keeper as the calling process, because all keepers of this engine run in it.
    fn processes(&self, request: ProcessRequest, _timeout: Duration) -> ProcessFuture<'_> {
        let mut process = Process::current();
        process.connected = Some(true);

        // An inspection reports a *listable* process as disconnected if the reply to `ListConnected` lacks it. That
        // reply is always empty here, so the process must not be listable.
        let is_listable = false;
        let list = match request {
            ProcessRequest::Read(id) => ProcessList::of(id, KnownProcess::new(process, is_listable)),
            ProcessRequest::Write(_) | ProcessRequest::ListConnected => ProcessList::default(),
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
