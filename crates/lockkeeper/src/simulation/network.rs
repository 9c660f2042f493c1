//! The simulated network: an engine that forwards steps to the server and injects faults.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use crate::backend::embedded::EmbeddedEngine;
use crate::backend::recipes::keys::CLOCK_KEY;
use crate::base::clock::{Clock, Moment};
use crate::base::name::Name;
use crate::base::pattern::Pattern;
use crate::engine::{
    Acquired, Answer, Cause, Cursor, Engine, InFlightRequests, Inspect, Lane, Listing, Reply, SignalChange,
    SignalTable, Step, StepError, StepFuture, Subscription, Target, Topic,
};

/// A fault that affects one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The request never arrives. A subscription with any fault receives no messages.
    Lost,
    /// The request runs, but its reply never arrives.
    ReplyLost,
    /// The reply arrives just before the client's time limit.
    ReplySlow,
    /// The request arrives long after the client's time limit.
    Late,
    /// The request arrives twice.
    Twice,
    /// The client keeps running, but cannot reach the server for longer than a lease.
    Partition,
    /// The client's process dies.
    Crash,
    /// The server's clock steps back before the request arrives, by one of [`CLOCK_STEPS`].
    ClockBack,
}

impl Fault {
    pub(super) const ALL: [Self; 8] = [
        Self::Lost,
        Self::ReplyLost,
        Self::ReplySlow,
        Self::Late,
        Self::Twice,
        Self::Partition,
        Self::Crash,
        Self::ClockBack,
    ];
}

/// The faults of one run, keyed by the sequence number of the request.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan(BTreeMap<usize, Fault>);

impl<const N: usize> From<[(usize, Fault); N]> for Plan {
    fn from(faults: [(usize, Fault); N]) -> Self {
        Self(faults.into())
    }
}

impl Plan {
    /// Plans one to six faults close together, with at most one crash.
    pub(super) fn random(random: &mut fastrand::Rng) -> Self {
        let mut crashes = 0;
        let first = random.usize(..120);
        let faults = (0..random.usize(1..7)).map(|_| {
            let fault = Fault::ALL[random.usize(..Fault::ALL.len())];
            crashes += usize::from(fault == Fault::Crash);
            let fault = if crashes > 1 { Fault::Lost } else { fault };
            (first + random.usize(..10), fault)
        });
        Self(faults.collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has_crash(&self) -> bool {
        self.0.values().any(|fault| *fault == Fault::Crash)
    }
}

/// Planted defects, which the simulation is expected to find.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Network {
    /// The server runs requests after their use-by time.
    pub(super) runs_late_requests: bool,
    /// Deadlines count from the reply instead of the request.
    pub(super) counts_from_the_answer: bool,
    /// Refusals omit the holder's remaining time.
    pub(super) omits_time_left: bool,
    /// The server takes its tokens from its clock alone.
    pub(super) forgets_tokens: bool,
}

/// The state that all connections of a run share.
#[derive(Debug)]
pub(super) struct Traffic {
    plan: Plan,
    sent: AtomicUsize,
    in_flight: AtomicUsize,
    arrived: Notify,
    network: Network,
    /// The start of the run, on the clients' clock and on the server's.
    began: (Moment, u64),
}

impl Traffic {
    pub(super) fn new(server: &EmbeddedEngine, plan: &Plan, network: Network) -> Arc<Self> {
        let anything = server.perform_now(Inspect(Name::new("time").unwrap())).unwrap();
        Arc::new(Self {
            began: (anything.sent, anything.stamp),
            plan: plan.clone(),
            sent: AtomicUsize::new(0),
            in_flight: AtomicUsize::new(0),
            arrived: Notify::new(),
            network,
        })
    }

    /// How many requests were sent so far.
    pub(super) fn sent(&self) -> usize {
        self.sent.load(Ordering::SeqCst)
    }

    fn server_time(&self, now: Moment) -> u64 {
        let (began, server_time) = self.began;
        server_time + u64::try_from(now.since(began).as_micros()).unwrap()
    }

    /// Waits until no request is in flight.
    pub(super) async fn ends(&self) {
        while self.in_flight.load(Ordering::SeqCst) > 0 {
            self.arrived.notified().await;
        }
    }

    fn fault(&self) -> Option<Fault> {
        self.plan.0.get(&self.sent.fetch_add(1, Ordering::SeqCst)).copied()
    }
}

/// One client's connection to the server.
pub(super) struct FaultyConnection {
    server: Arc<EmbeddedEngine>,
    traffic: Arc<Traffic>,
    process: Arc<SimulatedProcess>,
    /// The client's side of faulty subscriptions. These channels stay silent.
    signals: Arc<SignalTable>,
    /// The server's side of faulty subscriptions. The server still counts them as subscribers.
    muted: Arc<Mutex<HashMap<Arc<str>, Subscription>>>,
}

/// Whether a client has crashed or is partitioned.
#[derive(Debug, Default)]
pub(super) struct SimulatedProcess {
    is_dead: AtomicBool,
    died: Notify,
    /// The end of the partition, in nanoseconds.
    partitioned_until: AtomicU64,
}

impl SimulatedProcess {
    fn is_dead(&self) -> bool {
        self.is_dead.load(Ordering::SeqCst)
    }

    /// Waits until the process crashes.
    pub(super) async fn dies(&self) {
        let mut died = pin!(self.died.notified());
        died.as_mut().enable();
        if !self.is_dead() {
            died.await;
        }
    }

    fn suffer(&self, fault: Option<Fault>, now: Moment) {
        match fault {
            Some(Fault::Crash) => {
                self.is_dead.store(true, Ordering::SeqCst);
                self.died.notify_waiters();
            }
            Some(Fault::Partition) => self
                .partitioned_until
                .store(now.plus(PARTITION_TIME).as_nanos(), Ordering::SeqCst),
            _ => {}
        }
    }

    fn is_connected(&self, now: Moment) -> bool {
        !self.is_dead() && now.as_nanos() >= self.partitioned_until.load(Ordering::SeqCst)
    }
}

/// Steps that end inside the last block of tokens, before it, and before the whole run.
pub(super) const CLOCK_STEPS: [Duration; 3] = [
    Duration::from_micros(1_999),
    Duration::from_millis(9),
    Duration::from_secs(4),
];

/// How long a partition lasts.
const PARTITION_TIME: Duration = Duration::from_secs(5);

/// The delay of a late request, which is longer than any hold.
const LATE_DELAY: Duration = Duration::from_secs(8);

/// How long a message takes, in each direction.
const ONE_WAY_LATENCY: Duration = Duration::from_millis(1);

impl FaultyConnection {
    pub(super) fn new(server: &Arc<EmbeddedEngine>, traffic: &Arc<Traffic>) -> Self {
        let muted: Arc<Mutex<HashMap<Arc<str>, Subscription>>> = Arc::default();
        let ended = Arc::clone(&muted);
        Self {
            server: Arc::clone(server),
            traffic: Arc::clone(traffic),
            process: Arc::default(),
            signals: Arc::new(SignalTable::new(move |change| match change {
                SignalChange::First(channel) => channel.set_live(true),
                SignalChange::Last(channel) => drop(ended.lock().unwrap().remove(channel.name())),
            })),
            muted,
        }
    }

    pub(super) const fn process(&self) -> &Arc<SimulatedProcess> {
        &self.process
    }
}

impl fmt::Debug for FaultyConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyConnection").finish_non_exhaustive()
    }
}

impl Engine for FaultyConnection {
    fn clock(&self) -> &Arc<dyn Clock> {
        self.server.clock()
    }

    fn perform(&self, _lane: Lane, step: Step, limit: Duration) -> StepFuture<'_> {
        let fault = self.traffic.fault();
        let sent = Moment::of(&**self.clock());
        self.process.suffer(fault, sent);
        let request = TravellingRequest {
            server: Arc::clone(&self.server),
            traffic: Arc::clone(&self.traffic),
            process: Arc::clone(&self.process),
            use_by: self.traffic.server_time(sent) + u64::try_from(limit.as_micros()).unwrap(),
            limit,
            fault,
        };
        let requests = in_flight_records(&step);
        let unanswered = match &step {
            Step::Release(release) => release.unanswered.clone(),
            _ => None,
        };
        Box::pin(async move {
            let in_flight: Vec<_> = requests
                .iter()
                .map(|one| one.sending_until(sent, request.use_by))
                .collect();
            let (answer, answered) = oneshot::channel();
            let counts_from_the_answer = request.traffic.network.counts_from_the_answer;
            // The request travels on even if its sender is cancelled.
            let traffic = Arc::clone(&request.traffic);
            traffic.in_flight.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(async move {
                if let Some(reply) = request.travel(step).await {
                    drop(answer.send(reply));
                }
                traffic.in_flight.fetch_sub(1, Ordering::SeqCst);
                traffic.arrived.notify_one();
            });
            let Ok(Ok(reply)) = tokio::time::timeout(limit, answered).await else {
                sleep(limit.saturating_sub(Moment::of(&**self.clock()).since(sent))).await;
                return Err(StepError::possible(Cause::no_reply("answer", "host", limit)));
            };
            for record in in_flight {
                match &reply {
                    Ok(_) => record.answered(),
                    Err(error) => record.refused(error.effect),
                }
            }
            let now = Moment::of(&**self.clock());
            let use_by = unanswered.map_or(0, |requests| requests.open_until());
            reply.map(|answer| Answer {
                open_for: use_by.checked_sub(answer.stamp).map(Duration::from_micros),
                sent: if counts_from_the_answer { now } else { sent },
                ..answer
            })
        })
    }

    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a Pattern, limit: Duration) -> Listing<'a> {
        self.server.list(cursor, pattern, limit)
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        let channel = &target.channel_of(topic);
        let now = Moment::of(&**self.clock());
        let fault = self.traffic.fault();
        self.process.suffer(fault, now);
        if fault.is_none() && self.process.is_connected(now) {
            return self.server.listen(channel);
        }
        let known = self.server.listen(channel);
        self.muted.lock().unwrap().insert(channel.as_str().into(), known);
        self.signals.subscribe(channel)
    }

    fn round_trips(&self) -> u64 {
        0
    }
}

/// A request in flight.
struct TravellingRequest {
    server: Arc<EmbeddedEngine>,
    traffic: Arc<Traffic>,
    process: Arc<SimulatedProcess>,
    use_by: u64,
    limit: Duration,
    fault: Option<Fault>,
}

impl TravellingRequest {
    async fn travel(self, step: Step) -> Option<Result<Answer, StepError>> {
        if !self.process.is_connected(self.now()) {
            return None;
        }
        sleep(match self.fault {
            Some(Fault::Lost) => return None,
            Some(Fault::Late) => LATE_DELAY,
            _ => ONE_WAY_LATENCY,
        })
        .await;
        if self.fault == Some(Fault::ClockBack) {
            self.server
                .step_back(CLOCK_STEPS[self.traffic.sent() % CLOCK_STEPS.len()]);
        }
        let mut reply = self.run(step.clone());
        match self.fault {
            Some(Fault::ReplyLost | Fault::Late) => return None,
            Some(Fault::ReplySlow) => sleep(self.limit.mul_f64(0.95).saturating_sub(ONE_WAY_LATENCY)).await,
            Some(Fault::Twice) => drop(self.run(step)),
            _ => sleep(ONE_WAY_LATENCY).await,
        }
        if !self.process.is_connected(self.now()) {
            return None;
        }
        if let Ok(Answer {
            reply: Reply::Acquired(acquired),
            ..
        }) = &mut reply
        {
            self.distort(acquired);
        }
        Some(reply)
    }

    fn distort(&self, acquired: &mut Acquired) {
        if let Acquired::Busy(busy) = acquired
            && self.traffic.network.omits_time_left
        {
            (busy.time_left, busy.retry_after) = (None, None);
        }
    }

    fn now(&self) -> Moment {
        Moment::of(&**self.server.clock())
    }

    fn run(&self, step: Step) -> Result<Answer, StepError> {
        let has_use_by = !in_flight_records(&step).is_empty();
        if has_use_by && !self.traffic.network.runs_late_requests && self.traffic.server_time(self.now()) > self.use_by
        {
            return Err(StepError::none(Cause::Late));
        }
        if self.traffic.network.forgets_tokens {
            self.server.remove_key(CLOCK_KEY);
        }
        self.server.perform_now(detached(step))
    }
}

/// The client's records of in-flight requests that this step belongs to.
fn in_flight_records(step: &Step) -> Vec<Arc<InFlightRequests>> {
    match step {
        Step::Acquire(acquire) => vec![Arc::clone(&acquire.requests)],
        Step::Renew(entries) => entries.iter().map(|entry| Arc::clone(&entry.requests)).collect(),
        Step::Operate(operation) => vec![Arc::clone(&operation.requests)],
        Step::Release(_) | Step::ForceRelease(_) | Step::Inspect(_) => Vec::new(),
    }
}

/// Detaches a step from the client's records, which the server must not update.
fn detached(mut step: Step) -> Step {
    match &mut step {
        Step::Acquire(acquire) => acquire.requests = Arc::new(InFlightRequests::new()),
        Step::Renew(entries) => entries
            .iter_mut()
            .for_each(|entry| entry.requests = Arc::new(InFlightRequests::new())),
        Step::Operate(operation) => operation.requests = Arc::new(InFlightRequests::new()),
        Step::Release(_) | Step::ForceRelease(_) | Step::Inspect(_) => {}
    }
    step
}
