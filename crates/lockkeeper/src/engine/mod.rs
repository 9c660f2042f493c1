//! The interface to the storage: atomic steps, batched renewal, signals and inspection.
//!
//! An engine performs a step once, within a time limit. It returns a reply, or a [`StepError`] that says whether the
//! step may have run. Retrying, waiting, clean-up and guards belong to the services above.

mod failure;
mod inspection;
mod listing;
mod locking;
pub(crate) mod object;
mod operation;
mod peek;
mod process;
mod proof;
mod requests;
mod signal;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, watch};

use crate::base::clock::{Clock, Moment};
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::base::pattern::Pattern;
use crate::error::Error;

pub(crate) use failure::{Cause, NoQuorum, StepError, no_reply};
pub use inspection::{Holder, Inspection};
pub(crate) use listing::{Cursor, Listing, Page};
pub(crate) use locking::{
    Acquire, Acquired, Busy, ForceRelease, MAX_YIELD_US, QUEUE_POLL_INTERVAL, QueueEntry, Release, Released, Renew,
    Renewed, Starving, Waiting,
};
pub use object::Layout;
pub(crate) use object::{
    BARRIER, COUNTING_SEMAPHORE, ELECTION, FAIR_MUTEX, FENCED_MUTEX, JOB, LATCH, MUTEX, ObjectSpec, OwnerIds,
    PLAIN_MUTEX, READER, SEMAPHORE, Support, Target, WRITER, all_specs, mutex_in,
};
pub(crate) use operation::{
    Action, BarrierAction, BarrierSeat, BarrierState, IDEMPOTENCY_TTL, LATCH_GONE, LATCH_OPENED, LATCH_REMOVED,
    MARK_LIMIT, NO_MARK, Operation, Outcome, ParticipantState, mark_time,
};
pub(crate) use peek::{Occupied, PEEK_BATCH, Peeks, peek_in_batches};
pub(crate) use process::{ProcessFuture, ProcessList, ProcessRecord, ProcessRequest};
pub(crate) use proof::{RemovalNotice, SessionProof};
pub(crate) use requests::{InFlightRequests, RenewalRecord};
pub(crate) use signal::{Channel, Notice, RemoteGrant, Seen, SignalChange, SignalTable, Subscription, Topic};

/// A boxed future of an engine call.
pub(crate) type StepFuture<'a> = BoxFuture<'a, Result<Answer, StepError>>;

/// A backend that stores the objects and performs atomic steps on them.
///
/// An engine is created without waiting for a server. Each step connects if it has to, as after an outage.
pub(crate) trait Engine: fmt::Debug + Send + Sync + 'static {
    /// The clock on which this engine's deadlines are counted.
    fn clock(&self) -> &Arc<dyn Clock>;

    /// Tries once to connect, and checks the deployment. The caller needs no tokio runtime.
    ///
    /// Steps must work without this call, and after it has failed.
    fn ready(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Starts to open the session that a hold with this lease needs. `None` if there is nothing worth waiting for.
    ///
    /// Steps must work without this call. A try makes it, because its time limit covers only one request.
    fn prepare(&self, _lease: Duration) -> Option<BoxFuture<'static, Result<(), StepError>>> {
        None
    }

    /// Performs one step once, within `limit`. An error says whether the step may have run.
    ///
    /// In the background, an engine that needs several requests for a step may give each of them that time.
    ///
    /// Dropping the future is safe for the connection, but the step may have been sent. The engine records that
    /// in the [`InFlightRequests`] of the step.
    fn perform(&self, connection_kind: ConnectionKind, step: Step, timeout: Duration) -> StepFuture<'_>;

    /// Returns the next page of names that match a pattern.
    ///
    /// A full scan returns each object that exists throughout it at least once. It may also return other names.
    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a Pattern, timeout: Duration) -> Listing<'a>;

    /// Finds out which of these mutexes are free. It changes nothing, and reserves none of them.
    ///
    /// Each read has `limit`. In the background it may miss the latest changes of other clients, whose signals follow.
    fn peek<'a>(&'a self, connection_kind: ConnectionKind, names: &'a [Name], timeout: Duration) -> Peeks<'a> {
        peek_in_batches(names, 1, move |batch| async move {
            let answer = self.perform(connection_kind, Inspect(batch[0].clone()).into(), timeout).await?;
            let found = answer.of::<Inspect>()?.reply;
            let time_left = found.holders.first().map(|holder| holder.time_left);
            Ok(vec![
                time_left.map(|left| Occupied::until(left.map(whole_milliseconds))),
            ])
        })
    }

    /// Records or looks up processes, within `limit`.
    ///
    /// An engine that stores the process with each hold needs none of this. Its inspections set [`Holder::process`].
    fn processes(&self, _request: ProcessRequest, _limit: Duration) -> ProcessFuture<'_> {
        Box::pin(async { Ok(ProcessList::default()) })
    }

    /// Subscribes to a topic of an object. Dropping the last subscription of a topic unsubscribes.
    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription;

    /// Says how the engine serves an object. It is asked once for each target.
    fn support(&self, target: &Target) -> Support {
        Support::of(target.spec)
    }

    /// Checks the store's own rules for a name and a lease, for a call that returns before its first step.
    fn validate(&self, _name: &Name, _lease: Duration) -> Result<(), Error> {
        Ok(())
    }

    /// Identifies the server that has a name now, if names are spread over servers that can fail alone.
    fn shard_of(&self, _name: &Name) -> u64 {
        0
    }

    /// When the store last replied on behalf of a caller. `None` if each answer to a step is one such reply.
    ///
    /// An engine with sessions answers some steps by itself, and needs several replies for others.
    fn last_reply(&self) -> Option<Moment> {
        None
    }

    /// The attempt to end what the engine keeps on its servers, such as a session. `None` if it keeps nothing.
    ///
    /// The future does nothing until it is polled, on the keeper's thread and after the last release.
    fn close(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Counts failovers or lost sessions, after which some holds may be gone. `None` if there are never any.
    fn failovers(&self) -> Option<watch::Receiver<u64>> {
        None
    }

    /// Notifies one waiter when a connection breaks, if a restart of that server could lose holds.
    fn disconnections(&self) -> Option<&Notify> {
        None
    }

    /// Counts round trips to the servers, or steps of the embedded engine.
    fn round_trips(&self) -> u64;
}

impl dyn Engine {
    /// Performs a step and returns its typed reply.
    pub(crate) async fn ask<S: TypedStep>(
        &self,
        connection_kind: ConnectionKind,
        step: S,
        timeout: Duration,
    ) -> Result<Answer<S::Reply>, StepError> {
        self.perform(connection_kind, step.into(), timeout).await?.of::<S>()
    }
}

/// Which connection a step uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    /// The connection on the caller's runtime. It carries acquire and unlock without a thread switch.
    Foreground,
    /// The connection on the keeper's thread. It carries renewals, clean-up and the dispatcher's requests.
    Background,
}

/// A reply, and when its step ran.
#[derive(Clone, Debug)]
pub(crate) struct Answer<R = Reply> {
    pub(crate) reply: R,
    /// When the answered request was sent, on the deadline clock.
    pub(crate) sent: Moment,
    /// The step's position in the order of the store, or 0 if the engine has none. Redis uses its time.
    ///
    /// The services may compare stamps and give them back to the engine, but never compute with them.
    pub(crate) stamp: u64,
    /// For a release: how long an [unanswered](Release::unanswered) request may still run. `None` if none can.
    pub(crate) open_for: Option<Duration>,
    /// For a release: whether the object is available even if a slow server still has or gets a record of the owner.
    pub(crate) outvotes_leftovers: bool,
}

impl Answer {
    pub(crate) const fn new(reply: Reply, sent: Moment, stamp: u64) -> Self {
        Self {
            reply,
            sent,
            stamp,
            open_for: None,
            outvotes_leftovers: false,
        }
    }

    /// Converts the reply to the reply type of step `S`.
    pub(crate) fn of<S: TypedStep>(self) -> Result<Answer<S::Reply>, StepError> {
        Ok(Answer {
            reply: S::reply(self.reply)?,
            sent: self.sent,
            stamp: self.stamp,
            open_for: self.open_for,
            outvotes_leftovers: self.outvotes_leftovers,
        })
    }
}

/// One atomic step.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Acquire(Acquire),
    /// Renews several holds. The replies are in the order of the entries.
    Renew(Vec<Renew>),
    Release(Release),
    ForceRelease(ForceRelease),
    Operate(Operation),
    Inspect(Inspect),
}

impl Step {
    /// The record that the repeats of the step share.
    pub(crate) fn requests(&self) -> Option<&Arc<InFlightRequests>> {
        match self {
            Self::Acquire(Acquire { requests, .. }) | Self::Operate(Operation { requests, .. }) => Some(requests),
            Self::Renew(holds) => holds.first().map(|hold| &hold.requests),
            _ => None,
        }
    }

    /// Whether a repeat would count twice if the server had forgotten the first request.
    pub(crate) const fn must_be_recognised(&self) -> bool {
        let Self::Operate(Operation { action, .. }) = self else {
            return false;
        };
        action.is_change() || matches!(action, Action::Barrier(BarrierAction::Arrive { .. }))
    }

    /// The lease into which the repeats of the step must fit. [`Duration::MAX`] if it has none.
    pub(crate) fn lease(&self) -> Duration {
        let lease = match self {
            Self::Acquire(step) => Some(Duration::from_millis(step.lease)),
            Self::Renew(holds) => holds.first().map(|hold| Duration::from_millis(hold.longest)),
            Self::Operate(step) => step.action.lease(),
            _ => None,
        };
        lease.unwrap_or(Duration::MAX)
    }
}

/// A step whose type says what the engine replies.
pub(crate) trait TypedStep: Into<Step> {
    type Reply;

    /// The typed reply; an error if the engine sent the reply to another step.
    fn reply(reply: Reply) -> Result<Self::Reply, StepError>;
}

macro_rules! typed_steps {
    ($($step:ident($typed:ty) => $reply:ident($replied:ty),)*) => {
        $(
            impl From<$typed> for Step {
                fn from(step: $typed) -> Self {
                    Self::$step(step)
                }
            }

            impl TypedStep for $typed {
                type Reply = $replied;

                fn reply(reply: Reply) -> Result<$replied, StepError> {
                    match reply {
                        Reply::$reply(reply) => Ok(reply),
                        other => Err(other.to_another_step()),
                    }
                }
            }
        )*
    };
}

typed_steps! {
    Acquire(Acquire) => Acquired(Acquired),
    Renew(Vec<Renew>) => Renewed(Vec<Result<Renewed, StepError>>),
    Release(Release) => Released(Released),
    ForceRelease(ForceRelease) => ForceReleased(bool),
    Operate(Operation) => Operated(Outcome),
    Inspect(Inspect) => Inspected(Box<Inspection>),
}

/// A step of any type.
impl TypedStep for Step {
    type Reply = Reply;

    fn reply(reply: Reply) -> Result<Reply, StepError> {
        Ok(reply)
    }
}

/// One renewal by itself.
impl From<Renew> for Step {
    fn from(renewal: Renew) -> Self {
        Self::Renew(vec![renewal])
    }
}

impl TypedStep for Renew {
    type Reply = Renewed;

    fn reply(reply: Reply) -> Result<Renewed, StepError> {
        match reply {
            Reply::Renewed(mut entries) if entries.len() == 1 => entries.remove(0),
            other => Err(other.to_another_step()),
        }
    }
}

/// Reports what is stored for a name, whatever kind of object it is.
#[derive(Clone, Debug)]
pub(crate) struct Inspect(pub(crate) Name);

/// The reply to a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Acquired(Acquired),
    /// One result per entry. Entries fail independently.
    Renewed(Vec<Result<Renewed, StepError>>),
    Released(Released),
    /// Whether the object was held.
    ForceReleased(bool),
    Operated(Outcome),
    /// Boxed, because it is much larger than the others and each reply is moved many times.
    Inspected(Box<Inspection>),
}

impl Reply {
    fn to_another_step(&self) -> StepError {
        StepError::possible(Cause::Unreachable(format!(
            "the reply belongs to another step: {self:?}"
        )))
    }
}
