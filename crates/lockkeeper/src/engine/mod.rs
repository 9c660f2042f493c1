//! The interface to the storage: atomic steps, batched renewal, signals and inspection.
//!
//! An engine performs a step once, within a time limit. It returns a reply, or a [`StepError`] that says whether the
//! step may have run. Retrying, waiting, clean-up and guards belong to the services above.

pub(crate) mod diagnosis;
pub(crate) mod handoff;
pub(crate) mod hold;
pub(crate) mod inspection;
pub(crate) mod layout;
pub(crate) mod listing;
pub(crate) mod process;
pub(crate) mod proof;
pub(crate) mod renewal_record;
pub(crate) mod requests;
pub(crate) mod signal;
pub(crate) mod spec;
pub(crate) mod step;
pub(crate) mod target;

#[cfg(test)]
pub(crate) use crate::backend::recipes::{PLAIN_JOB_LOCK, PLAIN_MUTEX};

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::base::clock::{Clock, Moment};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::error::{Effect, Error, NodeOutcome, Refusal, TlsFault, may_find_a_quorum, rounded};

pub use crate::backend::recipes::BarrierState;
pub(crate) use crate::backend::recipes::{
    Action, BARRIER, BarrierAction, BarrierSeat, COUNTING_SEMAPHORE, ELECTION, FAIR_MUTEX, FENCED_MUTEX, JOB_LOCK,
    LATCH, LATCH_GONE, LATCH_OPENED, LATCH_REMOVED, MULTI_MUTEX, MUTEX, Operation, Outcome, ParticipantState, READER,
    SEMAPHORE, WRITER, job_lock_in, kind_of_found, mutex_in,
};
pub(crate) use crate::connect::credentials::CredentialsSource;
pub use crate::connect::credentials::{Credentials, CredentialsResult};
pub(crate) use handoff::{HandoffMessage, RemoteGrant};
pub(crate) use hold::{
    Acquire, Acquired, Busy, Cooldown, ForceRelease, QUEUE_POLL_INTERVAL, QueueEntry, Release, Released, Renew,
    Renewed, Waiting,
};
pub use inspection::{Holder, Inspection, NodeInspection, QueuedWaiter};
pub use layout::Layout;
pub(crate) use layout::{
    IDEMPOTENCY_TTL, NEVER, UNLOCK_LATCH, cooldown_marker, is_cooldown_marker, is_data, is_number, is_unlock_latch,
};
pub(crate) use listing::{Cursor, KEYS_PER_STEP, Listing, Page};
pub(crate) use process::{ProcessFuture, ProcessList, ProcessRecord, ProcessRequest};
pub(crate) use proof::{RemovalNotice, SessionProof};
pub(crate) use renewal_record::RenewalRecord;
pub(crate) use requests::InFlightRequests;
pub(crate) use signal::{Channel, Message, Seen, SignalChange, SignalTable, Subscription, Topic};
pub(crate) use spec::{ObjectSpec, OwnerIds};
pub(crate) use step::{Inspect, Reply, Step, TypedStep};
pub(crate) use target::Target;

/// A server that is silent for this long counts as unavailable rather than slow.
pub(crate) const NO_REPLY_AFTER: Duration = Duration::from_millis(250);

/// Formats the message for a [`Cause::NoReply`].
pub(crate) fn no_reply(missing: &str, silence: Duration) -> String {
    format!("timed out after {:?} with no {missing}", rounded(silence))
}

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

    /// Performs one step once, within `limit`. An error says whether the step may have run.
    ///
    /// Dropping the future is safe for the connection, but the step may have been sent. Its [`InFlightRequests`] record
    /// until when it could still run.
    fn perform(&self, lane: Lane, step: Step, limit: Duration) -> StepFuture<'_>;

    /// Returns the next page of keys that match a glob pattern.
    ///
    /// A full scan returns each key that exists throughout it at least once. It may also return keys that do not match.
    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a str, limit: Duration) -> Listing<'a>;

    /// Records or looks up processes, within `limit`.
    ///
    /// An engine that stores the process with each hold needs none of this. Its inspections set [`Holder::process`].
    fn processes(&self, _request: ProcessRequest, _limit: Duration) -> ProcessFuture<'_> {
        Box::pin(async { Ok(ProcessList::default()) })
    }

    /// Subscribes to a topic of an object. Dropping the last subscription of a topic unsubscribes.
    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription;

    /// Checks that the engine supports an object. The error says why not, and what to use instead.
    fn supports(&self, _: &ObjectSpec) -> Result<(), &'static str> {
        Ok(())
    }

    /// Runs all work that is due, and returns the current time.
    ///
    /// The embedded engine has no thread, so it expires and renews leases here. Other engines only read the clock.
    fn settle(&self) -> Moment {
        Moment::of(&**self.clock())
    }

    /// Announces a renewal that is due at this time, for engines that run renewals in [`settle`](Self::settle).
    fn expect(&self, _due: Moment) {}

    /// Whether every step completes in its first poll, and so needs no runtime.
    fn is_immediate(&self) -> bool {
        false
    }

    /// Batch key for renewals: holds with the same key are renewed in one step.
    ///
    /// Separate steps keep a slow shard from delaying the others. A single server needs only one key.
    fn renewal_group(&self, _target: &Target) -> u16 {
        0
    }

    /// Whether releasing a mutex can hand it off to another process.
    ///
    /// Remote hand-off is impossible if a grant needs a confirmation beyond the server that made it.
    fn hands_off(&self) -> bool {
        false
    }

    /// Whether holds belong to a session. The head of each wait queue then has an entry, and is woken by itself.
    fn has_sessions(&self) -> bool {
        false
    }

    /// Diagnoses the members. Redis is diagnosed without an engine.
    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<diagnosis::Diagnosis>, StepError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Tries once to end the session, and opens no other. It runs on the keeper's thread, after the last release.
    fn close_session(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Counts failovers or lost sessions, after which some holds may be gone. `None` if there are never any.
    fn failovers(&self) -> Option<watch::Receiver<u64>> {
        None
    }

    /// Counts round trips to the servers, or steps of the embedded engine.
    fn round_trips(&self) -> u64;
}

impl dyn Engine {
    /// Performs a step and returns its typed reply.
    pub(crate) async fn ask<S: TypedStep>(
        &self,
        lane: Lane,
        step: S,
        limit: Duration,
    ) -> Result<Answer<S::Reply>, StepError> {
        self.perform(lane, step.into(), limit).await?.of::<S>()
    }
}

/// Which connection a step uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The connection on the caller's runtime. It carries acquire and unlock without a thread switch.
    Foreground,
    /// The connection on the keeper's thread. It carries renewals, clean-up and the dispatcher's requests.
    Background,
}

/// A reply and its timestamps.
#[derive(Clone, Debug)]
pub(crate) struct Answer<R = Reply> {
    pub(crate) reply: R,
    /// When the answered request was sent, on the deadline clock.
    pub(crate) sent: Moment,
    /// The server's time when the step ran, in microseconds. It may be 0 for a release that does not need it.
    pub(crate) server_time: u64,
}

impl Answer {
    /// Converts the reply to the reply type of step `S`.
    pub(crate) fn of<S: TypedStep>(self) -> Result<Answer<S::Reply>, StepError> {
        Ok(Answer {
            reply: S::reply(self.reply)?,
            sent: self.sent,
            server_time: self.server_time,
        })
    }
}

/// Why a step failed, and whether it may have run.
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
    /// A timeout: what the client waited for, and how long the server has been silent. The server may only be slow.
    NoReply(&'static str, Duration),
    /// The request arrived after its use-by time. The reply corrected the engine's estimate of the server's clock, so
    /// the step can be retried immediately.
    Late,
    /// TLS failed, usually because one side rejected the other's certificate.
    Tls(TlsFault, String),
    /// The server replied with an error.
    Refused(Refusal, String),
    /// The key holds another kind of object, which the string names.
    WrongKind(String),
    /// Like `WrongKind`, for the member of a multi mutex at this index.
    WrongMember(usize, String),
    /// The step ran, but too few replicas confirmed it in time.
    Unconfirmed { confirmed: u32, wanted: u32 },
    /// The server lost its data or was replaced. Grants resume after `left`.
    Quarantined { left: Duration },
    /// The lease could outlive a quarantine, or its margin would use up the session timeout.
    Lease(Box<Error>),
    /// The hold that the step should convert does not exist.
    NotHeld,
    /// Too few nodes of a quorum gave a usable reply.
    NoQuorum(NoQuorum),
}

/// The result from each node of a quorum, and how many had to agree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NoQuorum {
    pub(crate) needed: usize,
    pub(crate) nodes: Vec<(String, NodeOutcome)>,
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

    /// The error for a request that was never sent, because there was no usable connection.
    pub(crate) fn not_sent(reason: impl Into<String>) -> Self {
        Self::none(Cause::Unreachable(reason.into()))
    }

    /// The error for a step that the object does not have. The services never request such a step.
    pub(crate) fn not_offered(target: &Target) -> Self {
        Self::none(Cause::WrongKind(target.spec.kind.name().to_owned()))
    }

    /// Whether the connection failed or timed out before a reply arrived.
    pub(crate) const fn is_unanswered(&self) -> bool {
        matches!(self.cause, Cause::Unreachable(_) | Cause::NoReply(..))
    }

    /// Whether the request can have no further effect, because it was answered or never sent.
    pub(crate) fn is_final(&self) -> bool {
        !self.is_unanswered() || self.effect == Effect::None
    }

    /// Whether the only problem is a silence that is too short to count as an outage.
    pub(crate) fn is_inconclusive(&self) -> bool {
        match &self.cause {
            Cause::NoReply(_, silence) => *silence < NO_REPLY_AFTER,
            Cause::NoQuorum(NoQuorum { needed, nodes }) => {
                let is_lost =
                    |(_, outcome): &&_| matches!(outcome, NodeOutcome::Unreachable(_) | NodeOutcome::Refused(..));
                let is_pending = |(_, outcome): &_| matches!(outcome, NodeOutcome::Pending);
                nodes.len() - nodes.iter().filter(is_lost).count() >= *needed && nodes.iter().any(is_pending)
            }
            _ => false,
        }
    }

    /// Whether a retry may succeed without an operator's intervention.
    pub(crate) fn is_transient(&self) -> bool {
        match &self.cause {
            Cause::Unreachable(_) | Cause::NoReply(..) | Cause::Late | Cause::Quarantined { .. } => true,
            Cause::Refused(refusal, _) => refusal.is_transient(),
            Cause::WrongKind(_) | Cause::WrongMember(..) | Cause::NotHeld | Cause::Tls(..) => false,
            Cause::Unconfirmed { .. } | Cause::Lease(_) => false,
            Cause::NoQuorum(none) => may_find_a_quorum(&none.nodes, none.needed),
        }
    }

    /// Converts to the public error, after the last retry.
    pub(crate) fn into_error(self, doing: &'static str, target: &Target) -> Error {
        match self.cause {
            Cause::WrongMember(member, _) => {
                let spec = target.spec.member.unwrap_or(target.spec);
                self.into_error_of(doing, target.name_of(member), spec.kind)
            }
            _ => self.into_error_of(doing, &target.name, target.spec.kind),
        }
    }

    /// Like [`into_error`](Self::into_error), for a step that has a name but no target.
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

    /// Like [`into_error`](Self::into_error), for a request that concerns no name.
    pub(crate) fn into_nameless_error(self, doing: &'static str) -> Error {
        let effect = self.effect;
        let unreachable = |detail| Error::Unreachable { doing, detail, effect };
        match self.cause {
            Cause::Unreachable(detail) | Cause::WrongKind(detail) | Cause::WrongMember(_, detail) => {
                unreachable(detail)
            }
            Cause::NoReply(missing, silence) => unreachable(no_reply(missing, silence)),
            Cause::Late => unreachable("too slow: every request arrived after its use-by time".to_owned()),
            Cause::Tls(fault, detail) => Error::Tls {
                fault: fault.as_str(),
                detail,
            },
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
            Cause::Lease(error) => *error,
            Cause::NotHeld => Error::GONE,
        }
    }
}
