use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use crate::base::clock::{Clock, Moment};
use crate::base::name::Name;
use crate::engine::embedded::EmbeddedEngine;
use crate::engine::{
    Acquired, Answer, Cause, Cursor, Engine, InFlightRequests, Inspect, Lane, Listing, Reply, SignalChange,
    SignalTable, Step, StepError, StepFuture, Subscription, Target, Topic,
};

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It never arrives. A subscription with this fate hears nothing.
    Lost,
    /// It is done, and the answer never arrives.
    AnswerLost,
    /// The answer takes nearly as long as the client waits for it.
    AnswerSlow,
    /// It arrives long after the client has given up on it.
    Late,
    /// It arrives twice.
    Twice,
    /// From then on the client reaches nobody, for longer than a lease. Its process goes on.
    Cut,
    /// The client's process dies.
    Crash,
}

impl Fate {
    pub(super) const ALL: [Self; 7] = [
        Self::Lost,
        Self::AnswerLost,
        Self::AnswerSlow,
        Self::Late,
        Self::Twice,
        Self::Cut,
        Self::Crash,
    ];
}

/// Which requests of a run meet with what, by the order in which they are sent.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan(BTreeMap<usize, Fate>);

impl<const N: usize> From<[(usize, Fate); N]> for Plan {
    fn from(faults: [(usize, Fate); N]) -> Self {
        Self(faults.into())
    }
}

impl Plan {
    /// One to six faults close to each other, not all clients dead.
    pub(super) fn random(random: &mut fastrand::Rng) -> Self {
        let mut crashes = 0;
        let first = random.usize(..120);
        let faults = (0..random.usize(1..7)).map(|_| {
            let fate = Fate::ALL[random.usize(..Fate::ALL.len())];
            crashes += usize::from(fate == Fate::Crash);
            let fate = if crashes > 1 { Fate::Lost } else { fate };
            (first + random.usize(..10), fate)
        });
        Self(faults.collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has_crash(&self) -> bool {
        self.0.values().any(|fate| *fate == Fate::Crash)
    }
}

/// The network of one run, and what is wrong with it beside the planned faults.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Network {
    /// The server does not refuse what it gets after its use-by.
    pub(super) runs_late_requests: bool,
    /// Answers count as sent when they come.
    pub(super) counts_from_the_answer: bool,
    /// Nobody is told how long a lock is still held.
    pub(super) tells_no_time_left: bool,
    /// The server forgets its tokens.
    pub(super) repeats_tokens: bool,
}

/// What all links of a run share.
#[derive(Debug)]
pub(super) struct Traffic {
    plan: Plan,
    sent: AtomicUsize,
    in_flight: AtomicUsize,
    arrived: Notify,
    network: Network,
    /// One moment by the clients' clock and by the server's.
    began: (Moment, u64),
}

impl Traffic {
    pub(super) fn new(server: &EmbeddedEngine, plan: &Plan, network: Network) -> Arc<Self> {
        let anything = server.perform_now(Inspect(Name::new("time").unwrap())).unwrap();
        Arc::new(Self {
            began: (anything.sent, anything.server_time),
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

    /// Ends when no request is on its way any more.
    pub(super) async fn ends(&self) {
        while self.in_flight.load(Ordering::SeqCst) > 0 {
            self.arrived.notified().await;
        }
    }

    fn fate(&self) -> Option<Fate> {
        self.plan.0.get(&self.sent.fetch_add(1, Ordering::SeqCst)).copied()
    }
}

/// One client's way to the server.
pub(super) struct Link {
    server: Arc<EmbeddedEngine>,
    traffic: Arc<Traffic>,
    process: Arc<Process>,
    /// The channels as this client hears them.
    signals: Arc<SignalTable>,
    /// The server's side of the subscriptions that this client does not hear.
    unheard: Arc<Mutex<HashMap<Arc<str>, Subscription>>>,
}

/// What has become of one client.
#[derive(Debug, Default)]
pub(super) struct Process {
    is_dead: AtomicBool,
    died: Notify,
    /// Until when it reaches nobody, in nanoseconds.
    cut_until: AtomicU64,
}

impl Process {
    fn is_dead(&self) -> bool {
        self.is_dead.load(Ordering::SeqCst)
    }

    /// Ends when the process dies.
    pub(super) async fn dies(&self) {
        let mut died = pin!(self.died.notified());
        died.as_mut().enable();
        if !self.is_dead() {
            died.await;
        }
    }

    fn meets(&self, fate: Option<Fate>, now: Moment) {
        match fate {
            Some(Fate::Crash) => {
                self.is_dead.store(true, Ordering::SeqCst);
                self.died.notify_waiters();
            }
            Some(Fate::Cut) => self.cut_until.store(now.plus(CUT).as_nanos(), Ordering::SeqCst),
            _ => {}
        }
    }

    fn is_reached(&self, now: Moment) -> bool {
        !self.is_dead() && now.as_nanos() >= self.cut_until.load(Ordering::SeqCst)
    }
}

/// How long a cut lasts.
const CUT: Duration = Duration::from_secs(5);

/// How long a late request takes: longer than anybody holds the lock.
const LATE: Duration = Duration::from_secs(8);

/// How long a message takes, in each direction.
const WAY: Duration = Duration::from_millis(1);

impl Link {
    pub(super) fn new(server: &Arc<EmbeddedEngine>, traffic: &Arc<Traffic>) -> Self {
        let unheard: Arc<Mutex<HashMap<Arc<str>, Subscription>>> = Arc::default();
        let ended = Arc::clone(&unheard);
        Self {
            server: Arc::clone(server),
            traffic: Arc::clone(traffic),
            process: Arc::default(),
            signals: Arc::new(SignalTable::new(move |change| match change {
                SignalChange::First(channel) => channel.set_live(true),
                SignalChange::Last(channel) => drop(ended.lock().unwrap().remove(channel.name())),
            })),
            unheard,
        }
    }

    pub(super) const fn process(&self) -> &Arc<Process> {
        &self.process
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").finish_non_exhaustive()
    }
}

impl Engine for Link {
    fn clock(&self) -> &Arc<dyn Clock> {
        self.server.clock()
    }

    fn perform(&self, _lane: Lane, step: Step, limit: Duration) -> StepFuture<'_> {
        let fate = self.traffic.fate();
        let sent = Moment::of(&**self.clock());
        self.process.meets(fate, sent);
        let request = Request {
            server: Arc::clone(&self.server),
            traffic: Arc::clone(&self.traffic),
            process: Arc::clone(&self.process),
            use_by: self.traffic.server_time(sent) + u64::try_from(limit.as_micros()).unwrap(),
            limit,
            fate,
        };
        let requests = copies_of(&step);
        Box::pin(async move {
            let tickets: Vec<_> = requests.iter().map(|one| one.sending(sent, request.use_by)).collect();
            let (answer, answered) = oneshot::channel();
            let counts_from_the_answer = request.traffic.network.counts_from_the_answer;
            // It goes its way, whatever its sender does meanwhile.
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
                return Err(StepError::possible(Cause::NoReply("answer", limit)));
            };
            for ticket in tickets {
                match &reply {
                    Ok(_) => ticket.answered(),
                    Err(error) => ticket.refused(error.effect),
                }
            }
            let now = Moment::of(&**self.clock());
            reply.map(|answer| Answer {
                sent: if counts_from_the_answer { now } else { sent },
                ..answer
            })
        })
    }

    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a str, limit: Duration) -> Listing<'a> {
        self.server.list(cursor, pattern, limit)
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        let channel = &target.channel_of(topic);
        let now = Moment::of(&**self.clock());
        let fate = self.traffic.fate();
        self.process.meets(fate, now);
        if fate.is_none() && self.process.is_reached(now) {
            return self.server.listen(channel);
        }
        let known = self.server.listen(channel);
        self.unheard.lock().unwrap().insert(Arc::clone(channel), known);
        self.signals.subscribe(channel)
    }

    fn hands_off(&self) -> bool {
        true
    }

    fn round_trips(&self) -> u64 {
        0
    }
}

/// A request on its way.
struct Request {
    server: Arc<EmbeddedEngine>,
    traffic: Arc<Traffic>,
    process: Arc<Process>,
    use_by: u64,
    limit: Duration,
    fate: Option<Fate>,
}

impl Request {
    async fn travel(self, step: Step) -> Option<Result<Answer, StepError>> {
        if !self.process.is_reached(self.now()) {
            return None;
        }
        sleep(match self.fate {
            Some(Fate::Lost) => return None,
            Some(Fate::Late) => LATE,
            _ => WAY,
        })
        .await;
        let mut reply = self.run(step.clone());
        match self.fate {
            Some(Fate::AnswerLost | Fate::Late) => return None,
            Some(Fate::AnswerSlow) => sleep(self.limit.mul_f64(0.95).saturating_sub(WAY)).await,
            Some(Fate::Twice) => drop(self.run(step)),
            _ => sleep(WAY).await,
        }
        if !self.process.is_reached(self.now()) {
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
        let network = self.traffic.network;
        match acquired {
            Acquired::Busy(busy) if network.tells_no_time_left => (busy.time_left, busy.retry_after) = (None, None),
            Acquired::Granted { first_token, .. } if network.repeats_tokens => *first_token = 1,
            _ => {}
        }
    }

    fn now(&self) -> Moment {
        Moment::of(&**self.server.clock())
    }

    fn run(&self, step: Step) -> Result<Answer, StepError> {
        let has_use_by = !copies_of(&step).is_empty();
        if has_use_by && !self.traffic.network.runs_late_requests && self.traffic.server_time(self.now()) > self.use_by
        {
            return Err(StepError::none(Cause::Late));
        }
        self.server.perform_now(with_own_copies(step))
    }
}

/// Where the client notes what it has in flight.
fn copies_of(step: &Step) -> Vec<Arc<InFlightRequests>> {
    match step {
        Step::Acquire(acquire) => vec![Arc::clone(&acquire.requests)],
        Step::Renew(entries) => entries.iter().map(|entry| Arc::clone(&entry.requests)).collect(),
        Step::Operate(operation) => vec![Arc::clone(&operation.requests)],
        Step::Release(_) | Step::ForceRelease(_) | Step::Inspect(_) => Vec::new(),
    }
}

/// The server must not write to the client's notes.
fn with_own_copies(mut step: Step) -> Step {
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
