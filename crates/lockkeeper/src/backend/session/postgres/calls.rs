//! A queue of calls, with the task that sends them on one connection.
//!
//! The task reads each reply to its end, whatever becomes of the caller. The transactions that arrive meanwhile share
//! the next request, and so one flush. A lone call never waits.

use std::iter::from_fn;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::connection::{PostgresConnection, PrimarySearch};
use super::error::malformed_reply;
use super::transaction::{TransactBatch, TransactReply, TransactRequest};
use crate::backend::session::contender::ReplySender;
use crate::backend::session::reply_of;
use crate::base::backoff::Backoff;
use crate::base::task;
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    /// Reads and releases, which never wait for a flush.
    Quick,
    /// The calls that wait for the disk and the standby.
    Flushed,
    /// No other call can delay these.
    Heartbeat,
}

#[derive(Debug)]
pub(super) struct CallQueue {
    search: Arc<PrimarySearch>,
    kind: CallKind,
    /// The task starts with the first call, which runs on the keeper's thread.
    calls: OnceLock<mpsc::UnboundedSender<QueuedCall>>,
}

impl CallQueue {
    pub(super) fn new(search: &Arc<PrimarySearch>, kind: CallKind) -> Self {
        Self {
            search: Arc::clone(search),
            kind,
            calls: OnceLock::new(),
        }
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
        let start = || {
            let (sender, calls) = mpsc::unbounded_channel();
            let sending = CallSender {
                search: Arc::clone(&self.search),
                kind: self.kind,
                lane: (self.kind != CallKind::Quick).then(random_id),
                timeouts: 0,
                calls,
                next: None,
            };
            task::spawn(&Handle::current(), sending.run());
            sender
        };
        drop(self.calls.get_or_init(start).send(call));
    }
}

struct CallSender {
    search: Arc<PrimarySearch>,
    kind: CallKind,
    /// Set if the calls may flush. The server lets only one backend with this number wait for a flush.
    lane: Option<i64>,
    /// The requests that went unanswered since the last prompt reply.
    timeouts: u32,
    calls: mpsc::UnboundedReceiver<QueuedCall>,
    /// The call that has left the channel, and is sent next.
    next: Option<QueuedCall>,
}

impl CallSender {
    async fn run(mut self) {
        let (mut backoff, mut connect_after, mut current) = (Backoff::reconnecting(), None, None);
        loop {
            if self.next.is_none() {
                let Some(call) = self.calls.recv().await else { return };
                self.next = Some(call);
            }
            let connection = match current.take().filter(|old| self.may_use(old)) {
                Some(connection) => Ok(connection),
                None => {
                    if let Some(time) = connect_after.take() {
                        sleep_until(time).await;
                    }
                    self.search.connect(None).await
                }
            };
            let failure = match connection {
                Ok(mut connection) => match self.send(&connection).await {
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
                        current = Some(connection);
                        backoff.reset();
                        continue;
                    }
                },
                Err(error) => Some(error.cause),
            };
            connect_after = Some(Instant::now() + backoff.next());
            // Otherwise each of the queued calls would wait for its own timeout, one after the other.
            if let Some(cause) = failure {
                from_fn(|| self.take_call()).for_each(|call| call.fail_unsent(&cause));
            }
        }
    }

    /// Heartbeats stay where they are confirmed.
    fn may_use(&self, connection: &PostgresConnection) -> bool {
        !connection.is_closed() && (self.kind == CallKind::Heartbeat || self.search.is_current(connection))
    }

    fn take_call(&mut self) -> Option<QueuedCall> {
        from_fn(|| self.next.take().or_else(|| self.calls.try_recv().ok())).find(|call| !call.is_abandoned())
    }

    /// Sends the next call, along with the transactions that follow it.
    async fn send(&mut self, connection: &PostgresConnection) -> Result<(), Cause> {
        let (mut batch, mut callers) = (TransactBatch::default(), Vec::new());
        while let Some(call) = self.take_call() {
            match call {
                QueuedCall::Transact(request, reply) if batch.has_room_for(&request) => {
                    batch.push(request);
                    callers.push(reply);
                }
                QueuedCall::Step(step, request, reply) if callers.is_empty() => {
                    let result = self.perform(connection, step, &request.to_string()).await;
                    let failure = result.as_ref().err().map(|error| error.cause.clone());
                    drop(reply.send(result));
                    return failure.map_or(Ok(()), Err);
                }
                call => {
                    self.next = Some(call);
                    break;
                }
            }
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
