//! Typed errors. Each says whether the effect may have happened, and none stands for two things.

mod argument;
mod format;
mod loss;
mod node;
mod refusal;
mod tls;

use std::time::Duration;

pub use argument::{CandidateError, LeaseError, NameError, PartiesError, PermitsError, UrlError};
pub(crate) use format::rounded;
use format::with_article;
pub use loss::LossReason;
pub(crate) use node::may_find_a_quorum;
pub use node::{NodeOutcome, NodeReport};
use node::{is_quorum_unreachable, joined};
pub use refusal::Refusal;
pub use tls::TlsFault;

use crate::base::kind::ObjectKind;

/// Why a call did not do what it was asked to.
///
/// *Busy*, *unreachable*, *refused*, *lost* and *not held* are different errors, so that "somebody else has it" is never
/// mistaken for "the server is down". [`effect`](Self::effect) tells whether the call may have taken effect all the same.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Somebody else holds it, or there are not enough permits (none before somebody sets them), and the call was not to wait.
    #[error("\"{name}\" is busy")]
    Busy {
        /// The name, control characters escaped.
        name: String,
        /// When the present hold ends unless it is renewed, as the server last told; `None` if that is not known or
        /// if the key carries no expiry at all.
        time_left: Option<Duration>,
    },

    /// The time to wait ended while somebody else held it, while there were not enough permits, while a latch was closed, or
    /// before all parties of a barrier had come.
    ///
    /// Also returned if the server had been silent for less than a quarter of a second by then: that is too short to call it
    /// unreachable. So the error describes the last known state, and after a wait of a few milliseconds there may be none.
    #[error("timed out after {:?} waiting for \"{name}\"", rounded(*waited))]
    TimedOut {
        /// The name, control characters escaped.
        name: String,
        /// How long the call waited.
        waited: Duration,
    },

    /// The limit on attempts of a polling wait was reached while somebody else held it.
    #[error("\"{name}\" is still busy after {attempts} attempts")]
    AttemptsExhausted {
        /// The name, control characters escaped.
        name: String,
        /// How many attempts were made.
        attempts: u32,
    },

    /// The connection failed, or the server was silent for longer than a reply usually takes. This says nothing about who holds the
    /// lock.
    #[error("the server could not be reached while {doing}: {detail}")]
    Unreachable {
        /// What was being done.
        doing: &'static str,
        /// What went wrong, without credentials.
        detail: String,
        /// Whether the request may have run. What may have been granted is given back in the background.
        effect: Effect,
    },

    /// The server is not trusted, or does not trust this side. Nothing was sent.
    #[error("TLS connection failed ({fault}): {detail}")]
    Tls {
        /// What is the matter.
        fault: TlsFault,
        /// The details, and what can be done about it.
        detail: String,
    },

    /// The server answered with an error.
    #[error("the server refused the request ({refusal}): {detail}")]
    Refused {
        /// The class of the refusal.
        refusal: Refusal,
        /// The server's text, without credentials.
        detail: String,
        /// Whether the request may have taken effect.
        effect: Effect,
    },

    /// Fewer than half of several independent masters could be counted. This says nothing about who holds the lock.
    ///
    /// Whether they could not be reached or refused is told by [`is_unreachable`](Self::is_unreachable), and by what each said.
    #[error("no quorum while {doing}: fewer than {needed} of {} nodes agreed ({})", nodes.len(), joined(nodes))]
    NoQuorum {
        /// What was being done.
        doing: &'static str,
        /// How many had to agree.
        needed: usize,
        /// What each node said.
        nodes: Vec<NodeReport>,
        /// Whether the request may have taken effect on some of them. What was granted is given back in the background.
        effect: Effect,
    },

    /// Independent masters cannot carry this kind of object. Nothing was sent.
    #[error("{} is not supported on this deployment: {because}", with_article(*kind))]
    Unsupported {
        /// What was asked for.
        kind: ObjectKind,
        /// Why not, and what to use instead.
        because: &'static str,
    },

    /// It was granted, but fewer replicas than [wanted](crate::KeeperBuilder::replicas) confirmed it in time, so that a
    /// failover could undo it unseen. It does not count, and is given back in the background.
    #[error("only {confirmed} of {wanted} replicas confirmed the grant in time, so it is being released")]
    Unconfirmed {
        /// How many confirmed.
        confirmed: u32,
        /// How many are wanted.
        wanted: u32,
    },

    /// The server lost its data or was replaced, and what was granted before may still be believed: nothing is granted for the
    /// longest lease ([`KeeperBuilder::quarantine`](crate::KeeperBuilder::quarantine)).
    #[error("the server is quarantined for another {:?} because it lost its data or was replaced", rounded(*left))]
    Quarantined {
        /// How long it takes until grants are given again.
        left: Duration,
        /// Whether a grant was made; it is given back in the background.
        effect: Effect,
    },

    /// The key holds something that is not this kind of object. Nothing was changed.
    #[error(
        "\"{name}\" is {} on the server, not {}; choose another name or remove that key",
        with_article(*found),
        with_article(*wanted)
    )]
    WrongKind {
        /// The name, control characters escaped.
        name: String,
        /// What was asked for.
        wanted: ObjectKind,
        /// What is there.
        found: ObjectKind,
    },

    /// The hold has ended without being given up: whatever it protected may be in other hands.
    #[error("the hold was lost: {0}")]
    Lost(LossReason),

    /// There was nothing to release: the server holds no record of this guard's hold.
    #[error("the lock is no longer held on the server")]
    NotHeld,

    /// The release was sent but not confirmed. It is repeated in the background until it is confirmed or the lease ends.
    #[error("the outcome of the release is unknown: {detail}")]
    OutcomeUnknown {
        /// What went wrong.
        detail: String,
    },

    /// The name cannot be used.
    #[error("invalid name: {0}")]
    Name(#[from] NameError),

    /// The candidate's text of an election cannot be used.
    #[error("invalid candidate: {0}")]
    Candidate(#[from] CandidateError),

    /// The lease cannot be used.
    #[error("invalid lease: {0}")]
    Lease(#[from] LeaseError),

    /// The number of parties cannot be used.
    #[error("invalid number of parties: {0}")]
    Parties(#[from] PartiesError),

    /// The round of a barrier was broken: a party died, gave up waiting, or failed in its action, or the barrier was reset. It
    /// stays broken until it is reset.
    #[error("the barrier \"{name}\" is broken; reset it before the participants wait again")]
    BarrierBroken {
        /// The name, control characters escaped.
        name: String,
    },

    /// The number of permits cannot be used.
    #[error("invalid semaphore argument: {0}")]
    Permits(#[from] PermitsError),

    /// The URL or another part of the configuration cannot be used.
    #[error("invalid configuration: {0}")]
    Url(#[from] UrlError),

    /// Only the plain mutex has a layout beside Redisson's. Nothing was sent.
    #[error(
        "{} supports only Redisson's layout; keep the default layout or use an ordinary mutex",
        with_article(*kind)
    )]
    NoSuchLayout {
        /// What was asked for.
        kind: ObjectKind,
    },

    /// Other readers hold the lock, so that this one cannot become its writer. The read hold stays as it was.
    #[error(
        "cannot upgrade \"{name}\": it has other readers; release the read lock, acquire the write lock and read \
         again"
    )]
    OtherReaders {
        /// The name, control characters escaped.
        name: String,
    },

    /// Other guards share this hold, by re-entry, so that it cannot become another one.
    #[error("cannot upgrade or downgrade \"{name}\": other guards share the hold; release them first")]
    SharedHold {
        /// The name, control characters escaped.
        name: String,
    },

    /// Whoever reads asked for the write lock, and would have waited for itself for ever. Nothing was sent.
    #[error(
        "write-locking \"{name}\" would deadlock: the caller holds its read lock; call try_upgrade or release the \
         read lock first"
    )]
    WouldDeadlock {
        /// The name, control characters escaped.
        name: String,
    },

    /// An inner lock call asked for a lease that the outer hold cannot satisfy.
    #[error(
        "cannot re-enter the lock: the inner lease ({:?}) could outlast the fixed outer lease ({:?}); \
         use a shorter fixed lease",
        rounded(*inner), rounded(*outer)
    )]
    InnerLease {
        /// What the inner call asked for.
        inner: Duration,
        /// What the outer hold can give.
        outer: Duration,
    },

    /// Every retry of an optimistic update met a change by somebody else. Nothing was written.
    #[error("optimistic update failed: another client changed the keys during each of {attempts} attempts")]
    Conflict {
        /// How many attempts were made.
        attempts: u32,
    },

    /// A blocking call was made on a thread that drives async tasks; it would have stopped them all.
    #[error("blocking call inside async code: await the async method, or move the call into tokio's spawn_blocking")]
    BlockingInAsync,

    /// The keeper was closed.
    #[error("the keeper is closed")]
    Closed,
}

/// Whether a failed call may have taken effect on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Effect {
    /// It did not happen.
    None,
    /// It may have happened. Lockkeeper undoes what it can in the background.
    Possible,
}

impl Error {
    /// Whether the effect may have happened.
    ///
    /// ```
    /// use lockkeeper::{Effect, Error};
    /// assert_eq!(Error::NotHeld.effect(), Effect::None);
    /// ```
    #[must_use]
    pub const fn effect(&self) -> Effect {
        match self {
            Self::Unreachable { effect, .. }
            | Self::Refused { effect, .. }
            | Self::Quarantined { effect, .. }
            | Self::NoQuorum { effect, .. } => *effect,
            Self::OutcomeUnknown { .. } | Self::Unconfirmed { .. } => Effect::Possible,
            _ => Effect::None,
        }
    }

    /// Whether it only says that somebody else was there first, or that the time was too short.
    #[must_use]
    pub const fn is_contention(&self) -> bool {
        matches!(
            self,
            Self::Busy { .. }
                | Self::TimedOut { .. }
                | Self::AttemptsExhausted { .. }
                | Self::OtherReaders { .. }
                | Self::Conflict { .. }
        )
    }

    /// Whether the server, or the way to it, is the trouble.
    #[must_use]
    pub const fn is_unreachable(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::NoQuorum { needed, nodes, .. } => is_quorum_unreachable(nodes.as_slice(), *needed),
            _ => false,
        }
    }

    /// Whether the same call may succeed later without anybody changing the program or the deployment.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Refused { refusal, .. } => refusal.is_transient(),
            Self::NoQuorum { needed, nodes, .. } => may_find_a_quorum(nodes.as_slice(), *needed),
            Self::Unconfirmed { .. } | Self::Quarantined { .. } => true,
            _ => self.is_contention() || self.is_unreachable(),
        }
    }
}
