//! The waist: atomic steps, batched renewal, signals and inspection. No waiting, no retry policy, no guard.
//!
//! A step is performed once, under a response limit, and answers with one of its replies or with a [`StepError`] that
//! says whether it may have run. Repeating, waiting and cleaning up is the business of the services above.

mod hand_off;
mod hold;
mod inspection;
mod layout;
mod listing;
mod requests;
mod script;
mod signal;
mod spec;
mod step;
mod store;
mod target;

pub(crate) mod embedded;
pub(crate) mod object;
pub(crate) mod quorum;
pub(crate) mod redis;
pub(crate) mod task;

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) use object::{PLAIN_JOB_LOCK, PLAIN_MUTEX};

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::base::clock::{Clock, Moment};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::error::{Effect, Error, LeaseError, NodeOutcome, NodeReport, Refusal, TlsFault, may_find_a_quorum, rounded};

pub(crate) use hand_off::{HandoffMessage, RemoteGrant};
pub(crate) use hold::{
    Acquire, Acquired, Busy, Cooldown, ForceRelease, QUEUE_POLL_INTERVAL, QueueEntry, Release, Released, Renew,
    Renewed, Waiting,
};
pub use inspection::{Holder, Inspection, NodeInspection, QueuedWaiter};
pub use layout::Layout;
pub(crate) use layout::{
    IDEMPOTENCY_TTL, NEVER, UNLOCK_LATCH, cooldown_marker, is_cooldown_marker, is_data, is_name, is_number,
    is_unlock_latch,
};
pub(crate) use listing::{Cursor, KEYS_PER_STEP, Listing, Page};
pub use object::BarrierState;
pub(crate) use object::{
    Action, BARRIER, BarrierAction, BarrierSeat, COUNTING_SEMAPHORE, ELECTION, FAIR_MUTEX, FENCED_MUTEX, JOB_LOCK,
    LATCH, LATCH_GONE, LATCH_OPENED, LATCH_REMOVED, MULTI_MUTEX, MUTEX, Operation, Outcome, ParticipantState, READER,
    SEMAPHORE, WRITER, job_lock_in, kind_of_found, mutex_in,
};
pub(crate) use requests::InFlightRequests;
pub(crate) use signal::{Channel, Message, OUTSIDE_TURN, Seen, SignalChange, SignalTable, Subscription, Topic};
pub(crate) use spec::{ObjectSpec, OwnerIds};
pub(crate) use step::{Inspect, Reply, Step, TypedStep};
pub(crate) use target::Target;

/// A request without an answer for so long is more than a slow one: the server counts as not there.
pub(crate) const NO_REPLY_AFTER: Duration = Duration::from_millis(250);

/// What a [`Cause::NoReply`] is told as.
pub(crate) fn no_reply(missing: &str, silence: Duration) -> String {
    format!("no {missing} for {:?}", rounded(silence))
}

/// A boxed future of an engine call.
pub(crate) type StepFuture<'a> = Pin<Box<dyn Future<Output = Result<Answer, StepError>> + Send + 'a>>;

/// What keeps the state.
pub(crate) trait Engine: fmt::Debug + Send + Sync + 'static {
    /// The clock on which this engine's deadlines are counted.
    fn clock(&self) -> &Arc<dyn Clock>;

    /// Performs one step, once. The answer comes within `limit`, or the error says whether it may have run.
    ///
    /// Dropping the future is safe for the connection; whether the step was sent is then unknown, and its [`InFlightRequests`]
    /// tell until when it could still run.
    fn perform(&self, lane: Lane, step: Step, limit: Duration) -> StepFuture<'_>;

    /// One small step through all keys, from `cursor` on: those that match the glob pattern, each at least once in the whole walk if
    /// it is there all the time. An engine may also give keys that do not match.
    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a str, limit: Duration) -> Listing<'a>;

    /// Subscribes to what happens to an object. Dropping the last subscription of a topic unsubscribes.
    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription;

    /// Whether this engine can keep an object, or why not and what to use instead.
    fn supports(&self, _: &ObjectSpec) -> Result<(), &'static str> {
        Ok(())
    }

    /// The present moment, after everything that was due by then: expiry and renewal of the embedded engine, which has no
    /// thread of its own. Elsewhere it only reads the clock.
    fn settle(&self) -> Moment {
        Moment::of(&**self.clock())
    }

    /// Whether every step answers within the first poll, so that no runtime is needed to perform one.
    fn is_immediate(&self) -> bool {
        false
    }

    /// Which holds are renewed in one step: those of the same number. Each number has a step of its own, so that none waits for
    /// the servers of others. One server needs no more than one.
    fn renewal_group(&self, _target: &Target) -> u16 {
        0
    }

    /// Whether the release of a mutex hands the lock to the next process by a message: not where a grant must be confirmed by more than
    /// the server that made it.
    fn hands_off(&self) -> bool {
        false
    }

    /// Counts the failovers: how often another server took over, which may not have all of the state. `None` if that never happens.
    fn failovers(&self) -> Option<watch::Receiver<u64>> {
        None
    }

    /// How many requests have been sent to the state's keeper: round trips, or steps of the embedded engine.
    fn round_trips(&self) -> u64;
}

impl dyn Engine {
    /// Performs a step whose reply has a type.
    pub(crate) async fn ask<S: TypedStep>(
        &self,
        lane: Lane,
        step: S,
        limit: Duration,
    ) -> Result<Answer<S::Reply>, StepError> {
        self.perform(lane, step.into(), limit).await?.of::<S>()
    }
}

/// Which connection a step takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The one that belongs to the caller's runtime: acquire and unlock, with no change of thread.
    Foreground,
    /// The one that belongs to the keeper's own thread: renewal, clean-up, and the head of a local queue.
    Background,
}

/// A reply, with the times that belong to it.
#[derive(Clone, Debug)]
pub(crate) struct Answer<R = Reply> {
    pub(crate) reply: R,
    /// When the request that was answered was sent, on the deadline clock.
    pub(crate) sent: Moment,
    /// The server's time in microseconds when it ran.
    pub(crate) server_time: u64,
}

impl Answer {
    /// The answer to a step of this type.
    pub(crate) fn of<S: TypedStep>(self) -> Result<Answer<S::Reply>, StepError> {
        Ok(Answer {
            reply: S::reply(self.reply)?,
            sent: self.sent,
            server_time: self.server_time,
        })
    }
}

/// Why a step has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StepError {
    pub(crate) cause: Cause,
    /// Whether the step may have run.
    pub(crate) effect: Effect,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// No connection, or a broken one.
    Unreachable(String),
    /// No reply yet, or no connection (the word says which), from a server that has been silent for so long. It may only be slow.
    NoReply(&'static str, Duration),
    /// The server saw the step after its use-by. The engine has learned the server's time from the refusal, so a repeat
    /// is in order at once.
    Late,
    /// The other side is not trusted, or does not trust us.
    #[cfg_attr(
        not(feature = "tls"),
        expect(dead_code, reason = "nothing is encrypted in this build")
    )]
    Tls(TlsFault, String),
    /// The server's own error.
    Refused(Refusal, String),
    /// The key holds something else (a word for what it is).
    WrongKind(String),
    /// The key of one member of several does.
    WrongMember(usize, String),
    /// It was done, but fewer replicas than wanted confirmed it in time.
    Unconfirmed { confirmed: u32, wanted: u32 },
    /// The server lost data or was replaced, and grants are held off for so long.
    Quarantined { left: Duration },
    /// The lease is longer than what a quarantine would wait for.
    LeaseTooLong { lease: Duration, longest: Duration },
    /// The hold that was to be converted is not there.
    NotHeld,
    /// Too few of several independent servers could be counted.
    NoQuorum(NoQuorum),
}

/// What each of several independent servers said, and how many should have agreed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NoQuorum {
    pub(crate) needed: usize,
    pub(crate) nodes: Vec<NodeReport>,
}

impl StepError {
    pub(crate) fn none(cause: Cause) -> Self {
        Self {
            cause,
            effect: Effect::None,
        }
    }

    pub(crate) fn possible(cause: Cause) -> Self {
        Self {
            cause,
            effect: Effect::Possible,
        }
    }

    /// The object has no such step. The services never ask for one.
    pub(crate) fn not_offered(target: &Target) -> Self {
        Self::none(Cause::WrongKind(target.spec.kind.name().to_owned()))
    }

    /// Whether the request may still be under way.
    pub(crate) const fn is_unanswered(&self) -> bool {
        matches!(self.cause, Cause::Unreachable(_) | Cause::NoReply(..))
    }

    /// Whether it only says that no reply came yet, after too short a time to call that an outage.
    pub(crate) fn is_inconclusive(&self) -> bool {
        match &self.cause {
            Cause::NoReply(_, silence) => *silence < NO_REPLY_AFTER,
            Cause::NoQuorum(NoQuorum { needed, nodes }) => {
                let is_lost =
                    |node: &&NodeReport| matches!(node.outcome, NodeOutcome::Unreachable(_) | NodeOutcome::Refused(..));
                let is_pending = |node: &NodeReport| node.outcome == NodeOutcome::Pending;
                nodes.len() - nodes.iter().filter(is_lost).count() >= *needed && nodes.iter().any(is_pending)
            }
            _ => false,
        }
    }

    /// Whether trying again may help without anybody's doing.
    pub(crate) fn is_transient(&self) -> bool {
        match &self.cause {
            Cause::Unreachable(_) | Cause::NoReply(..) | Cause::Late | Cause::Quarantined { .. } => true,
            Cause::Refused(refusal, _) => refusal.is_transient(),
            Cause::WrongKind(_) | Cause::WrongMember(..) | Cause::NotHeld | Cause::Tls(..) => false,
            Cause::Unconfirmed { .. } | Cause::LeaseTooLong { .. } => false,
            Cause::NoQuorum(none) => may_find_a_quorum(&none.nodes, none.needed),
        }
    }

    /// The error that a user sees, when nothing more is tried.
    pub(crate) fn into_error(self, doing: &'static str, target: &Target) -> Error {
        match self.cause {
            Cause::WrongMember(member, _) => {
                let spec = target.spec.member.unwrap_or(target.spec);
                self.into_error_of(doing, target.name_of(member), spec.kind)
            }
            _ => self.into_error_of(doing, &target.name, target.spec.kind),
        }
    }

    /// As [`into_error`](Self::into_error), for a step that is not of one kind of object.
    pub(crate) fn into_error_of(self, doing: &'static str, name: &Name, wanted: ObjectKind) -> Error {
        match self.cause {
            Cause::WrongKind(found) | Cause::WrongMember(_, found) => Error::WrongKind {
                name: name.to_string(),
                wanted,
                found: kind_of_found(&found),
            },
            _ => self.into_nameless_error(doing),
        }
    }

    /// As [`into_error`](Self::into_error), for what is about no name.
    pub(crate) fn into_nameless_error(self, doing: &'static str) -> Error {
        let effect = self.effect;
        match self.cause {
            Cause::Unreachable(detail) | Cause::WrongKind(detail) | Cause::WrongMember(_, detail) => {
                Error::Unreachable { doing, detail, effect }
            }
            Cause::NoReply(missing, silence) => Error::Unreachable {
                doing,
                detail: no_reply(missing, silence),
                effect,
            },
            Cause::Late => Error::Unreachable {
                doing,
                detail: TOO_LATE.to_owned(),
                effect,
            },
            Cause::Tls(fault, detail) => Error::Tls { fault, detail },
            Cause::Refused(refusal, detail) => Error::Refused {
                refusal,
                detail,
                effect,
            },
            Cause::NoQuorum(NoQuorum { needed, nodes }) => Error::NoQuorum {
                doing,
                needed,
                nodes,
                effect,
            },
            Cause::Unconfirmed { confirmed, wanted } => Error::Unconfirmed { confirmed, wanted },
            Cause::Quarantined { left } => Error::Quarantined { left, effect },
            Cause::LeaseTooLong { lease, longest } => Error::Lease(LeaseError::TooLong { lease, max: longest }),
            Cause::NotHeld => Error::NotHeld,
        }
    }
}

const TOO_LATE: &str = "too slow: every request arrived after the time until which it was to be used";
