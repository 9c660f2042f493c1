//! A queue of calls, with the task that sends them on one connection.
//!
//! The task reads each reply to its end, whatever becomes of the caller. The transactions that arrive meanwhile form a
//! [group](crate::backend::session::grouping), and so share one flush.

use std::fmt;
use std::mem::take;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::connection::{PostgresConnection, PrimarySearch};
use super::error::malformed_reply;
use super::transaction::{TransactBatch, TransactReply, TransactRequest};
use crate::backend::session::contender::ReplySender;
use crate::backend::session::grouping::{Group, Grouping};
use crate::backend::session::reply_of;
use crate::base::backoff::Backoff;
use crate::base::{lock, task};
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// The steps that run in the background, and do not count as round trips.
const UNCOUNTED_STEPS: [&str; 4] = ["heartbeat", "entries", "poll", "probe"];

#[derive(Debug)]
enum QueuedCall {
    Step(&'static str, Value, ReplySender<String>),
    Transact(TransactRequest, ReplySender<TransactReply>),
}

impl QueuedCall {
    fn is_abandoned(&self) -> bool {
        match self {
            Self::Step(.., reply) => reply.is_closed(),
            Self::Transact(_, reply) => reply.is_closed(),
        }
    }

    fn fail_unsent(self, cause: &Cause) {
        let error = StepError::none(cause.clone());
        match self {
            Self::Step(.., reply) => drop(reply.send(Err(error))),
            Self::Transact(_, reply) => drop(reply.send(Err(error))),
        }
    }
}

/// One step, or any number of transactions.
#[derive(Default)]
struct CallGroup {
    step: Option<(&'static str, Value, ReplySender<String>)>,
    batch: TransactBatch,
    callers: Vec<ReplySender<TransactReply>>,
}

impl Group for CallGroup {
    type Call = QueuedCall;

    fn has_room_for(&self, call: &QueuedCall) -> bool {
        match call {
            _ if self.step.is_some() => false,
            QueuedCall::Step(..) => self.callers.is_empty(),
            QueuedCall::Transact(request, _) => self.batch.has_room_for(request),
        }
    }

    fn add(&mut self, call: QueuedCall) {
        match call {
            _ if call.is_abandoned() => {}
            QueuedCall::Step(step, request, reply) => self.step = Some((step, request, reply)),
            QueuedCall::Transact(request, reply) => {
                self.batch.push(request);
                self.callers.push(reply);
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    /// Reads and releases, which never wait for a flush.
    Quick,
    /// The calls that wait for the disk and the standby.
    Flushed,
    /// No other call can delay these.
    Heartbeat,
}

/// The connection of each [`CallKind`], between its requests.
pub(super) type IdleConnections = Arc<Mutex<[Option<PostgresConnection>; 3]>>;

pub(super) struct CallQueue {
    calls: Arc<Mutex<Grouping<QueuedCall>>>,
    sender: Arc<tokio::sync::Mutex<CallSender>>,
}

impl fmt::Debug for CallQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallQueue").finish_non_exhaustive()
    }
}

impl CallQueue {
    pub(super) fn new(search: &Arc<PrimarySearch>, idle: &IdleConnections, kind: CallKind) -> Self {
        let calls = Arc::new(Mutex::new(Grouping::new()));
        let sender = CallSender {
            search: Arc::clone(search),
            kind,
            lane: (kind != CallKind::Quick).then(random_id),
            timeouts: 0,
            calls: Arc::clone(&calls),
            idle: Arc::clone(idle),
            backoff: Backoff::reconnecting(),
            connect_after: None,
        };
        let sender = Arc::new(sender.into());
        Self { calls, sender }
    }

    pub(super) async fn step<T: DeserializeOwned>(&self, step: &'static str, request: Value) -> Result<T, StepError> {
        let (sender, reply) = oneshot::channel();
        self.push(QueuedCall::Step(step, request, sender));
        serde_json::from_str(&reply_of(reply).await?).map_err(malformed_reply)
    }

    pub(super) async fn transact(&self, request: TransactRequest) -> Result<TransactReply, StepError> {
        let ((sender, reply), is_read) = (oneshot::channel(), request.is_read());
        self.push(QueuedCall::Transact(request, sender));
        (reply_of(reply).await).map_err(|error| if is_read { StepError::none(error.cause) } else { error })
    }

    fn push(&self, call: QueuedCall) {
        if lock(&self.calls).push(call, 1) {
            let sender = Arc::clone(&self.sender);
            task::spawn(&Handle::current(), async move { sender.lock().await.run().await });
        }
    }
}

struct CallSender {
    search: Arc<PrimarySearch>,
    kind: CallKind,
    /// Set if the calls may flush. The server lets only one backend with this number wait for a flush.
    lane: Option<i64>,
    /// The requests that went unanswered since the last prompt reply.
    timeouts: u32,
    calls: Arc<Mutex<Grouping<QueuedCall>>>,
    idle: IdleConnections,
    backoff: Backoff,
    connect_after: Option<Instant>,
}

impl CallSender {
    /// Runs until no call waits.
    async fn run(&mut self) {
        while lock(&self.calls).keeps_sender(1) {
            let failure = match self.connection().await {
                Ok((place, mut connection)) => match self.send(&connection).await {
                    Err(cause @ (Cause::NoReply(..) | Cause::Refused(Refusal::Durability | Refusal::ReadOnly, _))) => {
                        if self.kind != CallKind::Quick {
                            self.search.avoid(&connection);
                        }
                        Some(cause)
                    }
                    // A broken connection says nothing about the next one.
                    Err(Cause::Unreachable(_) | Cause::Tls(..)) => None,
                    answered => {
                        if answered.is_ok() && self.kind == CallKind::Heartbeat {
                            self.search.confirm(&mut connection).await;
                        }
                        lock(&self.idle)[place].get_or_insert(connection);
                        self.backoff.reset();
                        continue;
                    }
                },
                Err(error) => Some(error.cause),
            };
            self.connect_after = Some(Instant::now() + self.backoff.next());
            // Otherwise each of the queued calls would wait for its own timeout, one after the other.
            if let Some(cause) = failure {
                let waiting = take(&mut lock(&self.calls).waiting);
                waiting.into_iter().for_each(|call| call.fail_unsent(&cause));
            }
        }
    }

    /// Returns a connection for one request, and its place among the idle ones.
    ///
    /// If the server is full, that is the connection of another queue. Otherwise many keepers could each have one
    /// connection, and all wait for a second.
    async fn connection(&mut self) -> Result<(usize, PostgresConnection), StepError> {
        let own = self.kind as usize;
        let kept = lock(&self.idle)[own].take();
        if let Some(connection) = kept.filter(|old| self.may_use(old)) {
            return Ok((own, connection));
        }
        if let Some(time) = self.connect_after.take() {
            sleep_until(time).await;
        }
        match self.search.connect(None).await {
            Err(error) if matches!(error.cause, Cause::Refused(Refusal::TooManyClients, _)) => {
                let mut idle = lock(&self.idle);
                let mut places = idle.iter_mut().enumerate();
                let borrowed = places.find_map(|(place, idle)| Some((place, idle.take_if(|old| self.may_use(old))?)));
                borrowed.ok_or(error)
            }
            opened => opened.map(|connection| (own, connection)),
        }
    }

    /// Heartbeats stay where they are confirmed.
    fn may_use(&self, connection: &PostgresConnection) -> bool {
        !connection.is_closed() && (self.kind == CallKind::Heartbeat || self.search.is_current(connection))
    }

    /// Sends the next call, along with the transactions that follow it.
    async fn send(&mut self, connection: &PostgresConnection) -> Result<(), Cause> {
        let CallGroup {
            step,
            mut batch,
            callers,
        } = lock(&self.calls).fill(CallGroup::default());
        if let Some((step, request, reply)) = step {
            let result = self.perform(connection, step, &request.to_string()).await;
            let failure = result.as_ref().err().map(|error| error.cause.clone());
            drop(reply.send(result));
            return failure.map_or(Ok(()), Err);
        }
        if callers.is_empty() {
            return Ok(());
        }
        let result = self.perform(connection, "transact", &batch.encode()).await;
        match result.and_then(|reply| batch.decode(&reply)) {
            Ok(replies) => (callers.into_iter().zip(replies)).for_each(|(caller, reply)| drop(caller.send(Ok(reply)))),
            Err(error) => {
                (callers.into_iter()).for_each(|caller| drop(caller.send(Err(error.clone()))));
                return Err(error.cause);
            }
        }
        Ok(())
    }

    async fn perform(
        &mut self,
        connection: &PostgresConnection,
        step: &str,
        request: &str,
    ) -> Result<String, StepError> {
        (self.search.round_trips).fetch_add((!UNCOUNTED_STEPS.contains(&step)).into(), Ordering::Relaxed);
        let (config, sent) = (&self.search.config.session, Instant::now());
        let mut limit = config.options.response_limit;
        if self.kind == CallKind::Heartbeat {
            // A silent connection is replaced early, but a disk that is always slow must not end the session.
            limit = (limit * (1 << self.timeouts.min(4))).min(config.session_timeout / 3);
        }
        let reply = connection.perform(step, request, self.lane, limit).await;
        match &reply {
            Ok(_) if sent.elapsed() < config.options.response_limit => self.timeouts = 0,
            Err(error) if matches!(error.cause, Cause::NoReply(..)) => self.timeouts += 1,
            _ => {}
        }
        reply
    }
}

/// A number that no other keeper has, above zero.
pub(super) fn random_id() -> i64 {
    let random = getrandom::u64().expect("the operating system must provide random bytes");
    (random >> 1 | 1).cast_signed()
}
