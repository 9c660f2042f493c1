//! The steps that acquire, renew and release an object, and their replies.
//!
//! These steps apply to every object that can be held: locks, semaphores and elections. The services fill them in, and
//! each engine translates them into requests to its store. An engine ignores the fields that do not apply to the
//! object.

use std::sync::Arc;
use std::time::Duration;

use super::{InFlightRequests, Rank, RemovalNotice, SessionProof, Target, TicketRole, UseBy};
use crate::base::clock::Moment;
use crate::base::owner::Owner;
use crate::error::BusyCause;

/// The step that acquires an object. If the object is busy, the reply says how long the current hold has left.
#[derive(Clone, Debug)]
pub(crate) struct Acquire {
    pub(crate) target: Arc<Target>,
    pub(crate) owner: Owner,
    /// The hold that the new one replaces: in an upgrade or a downgrade of a read-write lock, or in a *transfer* of a
    /// mutex (`service/wait_queue/transfer.rs`).
    ///
    /// A transfer never takes a free lock, and keeps the hold's tokens. Its reply reports none.
    pub(crate) from: Option<Owner>,
    /// The note of a hold that this step detaches.
    pub(crate) note: Option<Arc<str>>,
    /// The lease in milliseconds.
    pub(crate) lease_ms: u64,
    /// The part of `lease_ms` that was added for local hand-offs, or for the extension of the hold `from`.
    pub(crate) extra_ms: u64,
    /// How many consecutive fencing tokens to reserve, at least 1. The server may grant fewer.
    ///
    /// The first guard uses one, and each local hand-off uses another.
    pub(crate) block: u32,
    /// How many permits to take from a counting semaphore. For the semaphore with leased permits, `owner` says that
    /// instead, because it consists of one id for each permit.
    pub(crate) permits: u32,
    /// The total number of permits that the caller has declared for a semaphore with leased permits.
    ///
    /// A later call may have replaced it, so engines read [`total`](Self::total).
    pub(crate) total_permits: Option<u32>,
    pub(crate) if_busy: IfBusy,
    /// How many milliseconds a caller without a queue entry gives the head of a free fair mutex to acquire it.
    pub(crate) head_grace_ms: u64,
    pub(crate) ticket_role: TicketRole,
    /// The candidate's description, which observers of an election see.
    pub(crate) candidate: Option<Arc<str>>,
    /// Tracks the requests that were sent for this owner id, so that a clean-up knows what may still reach the server.
    /// The engine adds each request before it sends it.
    pub(crate) requests: Arc<InFlightRequests>,
}

impl Acquire {
    /// Creates an acquire of one token or permit, for a caller that does not wait.
    pub(crate) fn new(target: &Arc<Target>, owner: &Owner, lease_ms: u64) -> Self {
        Self {
            target: Arc::clone(target),
            owner: owner.clone(),
            from: None,
            note: None,
            lease_ms,
            extra_ms: 0,
            block: 1,
            permits: 1,
            total_permits: None,
            if_busy: IfBusy::GIVE_UP,
            head_grace_ms: 5_000,
            ticket_role: TicketRole::Ignores,
            candidate: None,
            requests: Arc::new(InFlightRequests::new()),
        }
    }

    /// The total that the step sets first, even if the semaphore then turns out to be busy.
    pub(crate) fn total(&self) -> Option<u32> {
        let own = self.total_permits?;
        Some(self.target.latest_total.get().unwrap_or(own))
    }

    /// Whether the step shows no sign of contention. Redis may then use a cheaper script.
    pub(crate) const fn is_uncontended(&self) -> bool {
        let IfBusy {
            entry, polls_for_ms, ..
        } = self.if_busy;
        let waits = entry.is_some() || polls_for_ms.is_some() || self.ticket_role.ticket().is_some();
        self.block <= 1 && self.from.is_none() && !waits
    }

    /// Whether the step replaces a hold that this keeper has, and not a detached one.
    #[cfg(feature = "redis")]
    pub(crate) fn is_by_live_holder(&self) -> bool {
        self.from.as_ref().is_some_and(|from| !from.is_detached())
    }

    /// Whether the step turns a detached hold into an ordinary one.
    pub(crate) fn is_resume(&self) -> bool {
        self.from.as_ref().is_some_and(Owner::is_detached) && !self.owner.is_detached()
    }

    /// The entry that this step adds to the server's queue if the mutex is busy. `None` without remote hand-offs.
    pub(crate) fn queue_entry(&self) -> Option<QueueEntry> {
        let entry = self.if_busy.entry.filter(|_| self.target.hands_off_remotely())?;
        Some(QueueEntry {
            life_ms: entry.grace_ms.clamp(1, self.lease_ms.max(1)),
            block: self.block.max(1),
        })
    }

    /// The lease that the caller has asked for, without `extra_ms`. Timeouts and the choice of a session follow it.
    pub(crate) const fn own_lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms.saturating_sub(self.extra_ms))
    }
}

/// How a caller goes on if the object is busy, so that the server can give it a turn.
///
/// The parts combine. For example, a waiter for a plain mutex can yield and poll at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IfBusy {
    pub(crate) entry: Option<EntryRequest>,
    /// Whether the caller accepts a busy reply while a yield keeps the free lock for others.
    pub(crate) yields: bool,
    /// For how many milliseconds the server should assume that this caller polls, and so needs yields.
    pub(crate) polls_for_ms: Option<u64>,
}

impl IfBusy {
    pub(crate) const GIVE_UP: Self = Self {
        entry: None,
        yields: false,
        polls_for_ms: None,
    };
}

/// Asks the server to store a waiter, if the object has a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryRequest {
    /// How long the server waits for this waiter if it stops sending requests, in milliseconds.
    ///
    /// - With remote hand-offs, this is the provisional lease of a lock that is handed off to the waiter.
    /// - Otherwise it is how long the server keeps the waiter's entry, as in the queue of a fair mutex.
    pub(crate) grace_ms: u64,
}

/// An entry in the server's queue for a mutex. It tells the release script how to grant the lock to this waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueEntry {
    /// The provisional lease: the TTL of the handed-off lock until its first renewal, in milliseconds.
    pub(crate) life_ms: u64,
    /// How many tokens to reserve.
    pub(crate) block: u32,
}

/// The longest time between two requests of a waiter that has a queue entry, in milliseconds.
///
/// The waiter cannot rely on signals alone. The lock may have been handed off to a process that never reacts, and then
/// it expires without a signal.
pub(crate) const QUEUE_POLL_INTERVAL_MS: u64 = 5_000;

/// The longest yield, in microseconds. During a yield, a contended mutex is left free for clients outside its queue.
pub(crate) const MAX_YIELD_US: u64 = 100_000;

/// The step that releases an owner's hold, and removes the owner from any queue on the server.
///
/// If a mutex has queued waiters, the step also hands it off to the next one.
#[derive(Clone, Debug)]
pub(crate) struct Release {
    pub(crate) target: Arc<Target>,
    pub(crate) owner: Owner,
    /// The owner's entry in the queue of a mutex, if it may have one.
    pub(crate) queue_entry: Option<QueueEntry>,
    /// Whether a cheaper release may do, because the acquire showed no sign of other waiters. A retry clears this.
    pub(crate) is_uncontended: bool,
    /// The earlier requests of the owner id, if some of them are unanswered and may still run ([`Finality`]).
    pub(crate) unanswered: Option<Arc<InFlightRequests>>,
}

impl Release {
    /// A release without a queue entry.
    pub(crate) fn new(target: &Arc<Target>, owner: &Owner) -> Self {
        Self {
            target: Arc::clone(target),
            owner: owner.clone(),
            queue_entry: None,
            is_uncontended: false,
            unanswered: None,
        }
    }

    /// Whether an unanswered request can still follow this release, which ran at `server_time_us` on Redis.
    pub(crate) fn finality_at(&self, server_time_us: Option<u64>) -> Finality {
        let open_until = self.unanswered.as_ref().and_then(|requests| requests.open_until());
        match (open_until, server_time_us) {
            (None, _) => Finality::Final,
            (Some(UseBy::At(use_by)), Some(now)) if use_by < now => Finality::Final,
            (Some(UseBy::At(use_by)), Some(now)) => Finality::OpenFor(Duration::from_micros(use_by - now)),
            (Some(_), _) => Finality::Open,
        }
    }

    /// Whether Redis may first try a cheaper request than the general script.
    #[cfg(feature = "redis")]
    pub(crate) fn may_skip_general_script(&self) -> bool {
        let is_mutex = [&super::MUTEX, &super::PLAIN_MUTEX].contains(&self.target.spec);
        is_mutex && self.is_uncontended && self.unanswered.is_none()
    }
}

/// The step that releases an object regardless of its owner. The reply says whether the object was held.
#[derive(Clone, Debug)]
pub(crate) struct ForceRelease(pub(crate) Arc<Target>);

/// One hold to renew.
#[derive(Clone, Debug)]
pub(crate) struct Renew {
    pub(crate) target: Arc<Target>,
    pub(crate) owner: Owner,
    #[cfg_attr(not(feature = "__sessions"), expect(dead_code, reason = "no engine has sessions"))]
    pub(crate) kind: RenewalKind,
    pub(crate) ttl: NewTtl,
    /// The longest lease that was requested for this hold before this step, or by it, in milliseconds.
    ///
    /// It only sets timeouts. The hold may have been extended further by the time this step arrives.
    pub(crate) longest_ms: u64,
    /// The same value as `Acquire::requests` of this hold.
    pub(crate) requests: Arc<InFlightRequests>,
}

impl Renew {
    /// The lease that this step renews or checks, in milliseconds.
    pub(crate) const fn lease_ms(&self) -> u64 {
        match self.ttl {
            NewTtl::AtLeast(lease_ms) => lease_ms,
            NewTtl::Unchanged => self.longest_ms,
        }
    }
}

/// What a renewal does to the time that its hold has left. It never shortens that, because a late renewal would then
/// undo a newer extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NewTtl {
    /// Raises it to this many milliseconds.
    AtLeast(u64),
    /// Only checks that the hold exists, as a fixed lease needs after a failover.
    ///
    /// On Redis, the check writes nothing. A new master may refuse all writes until it has a replica.
    Unchanged,
}

impl NewTtl {
    /// The least time that the hold has left after the renewal.
    #[cfg(any(feature = "__sessions", feature = "__leases"))]
    pub(crate) const fn minimum(self) -> Duration {
        match self {
            Self::AtLeast(lease_ms) => Duration::from_millis(lease_ms),
            Self::Unchanged => Duration::ZERO,
        }
    }
}

/// Why a hold is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewalKind {
    /// It is due. A store with sessions sends no request, because the heartbeats keep the hold alive.
    Scheduled,
    /// The holder has asked for it, so every store checks that the hold still exists.
    Requested,
}

/// The reply to an [`Acquire`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Acquired {
    /// Granted, with `block` consecutive fencing tokens from `first_token` on. A retry gets the same tokens.
    Granted { first_token: u64, block: u32 },
    /// Granted on a store with sessions. `first_token` and `block` are as in `Granted`. The hold ends with its session
    /// at the latest.
    #[cfg_attr(not(feature = "__sessions"), expect(dead_code, reason = "no engine has sessions"))]
    InSession {
        first_token: u64,
        block: u32,
        /// The moment from which the hold's lease counts.
        ///
        /// The servers expire only whole sessions, and know nothing of a hold's lease. So the engine times the lease
        /// itself. If it reports the same grant again, as to a retry, the lease starts anew.
        since: Moment,
        /// Until when the session is certain to last.
        session: Arc<SessionProof>,
        /// Tells the holder if its entry is removed from the store, as by a forced release.
        removal: Arc<RemovalNotice>,
    },
    /// Held by another owner.
    Busy(Busy),
}

impl Acquired {
    /// The grant of a read hold, of permits or of a transfer, none of which gets a new token.
    ///
    /// The token 0 stands for none.
    pub(crate) const WITHOUT_TOKEN: Self = Self::granted(0, 1);

    pub(crate) const fn granted(first_token: u64, block: u32) -> Self {
        Self::Granted { first_token, block }
    }
}

/// The reply to an acquire that found the object busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Busy {
    /// The milliseconds left of the current hold; `None` if the key has no expiry.
    pub(crate) time_left_ms: Option<u64>,
    /// A waiter must retry within this many milliseconds, even without a signal. With `None`, only `time_left_ms` says
    /// when to retry.
    pub(crate) retry_after_ms: Option<u64>,
    pub(crate) cause: BusyCause,
    /// On a store with sessions: the position of the waiter's entry, if a watch will announce its turn.
    pub(crate) position: Option<u64>,
    /// Set if the waiter's ticket was stored.
    pub(crate) rank: Option<Rank>,
}

impl Busy {
    /// The reply for a semaphore whose number of permits is not set.
    pub(crate) const UNSET: Self = Self {
        cause: BusyCause::PermitsNotSet,
        ..Self::until(None)
    };

    /// A busy reply for a hold that has `time_left_ms` milliseconds left.
    pub(crate) const fn until(time_left_ms: Option<u64>) -> Self {
        Self {
            time_left_ms,
            retry_after_ms: None,
            cause: BusyCause::InUse,
            position: None,
            rank: None,
        }
    }
}

/// The reply to a [`Renew`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewed {
    /// Still held, and renewed.
    Held,
    /// This owner does not hold it.
    Gone,
}

/// The reply to a [`Release`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReleaseReply {
    pub(crate) outcome: Released,
    pub(crate) finality: Finality,
}

impl From<Released> for ReleaseReply {
    fn from(outcome: Released) -> Self {
        Self {
            outcome,
            finality: Finality::Final,
        }
    }
}

/// Whether a delayed request of the owner id can still acquire the lock after a release. The services repeat the
/// release until it is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finality {
    Final,
    OpenFor(Duration),
    /// For an unknown time, as on a quorum, whose masters have no common clock.
    Open,
    /// Only on a minority of a quorum's masters, where a leftover key cannot block the lock.
    OpenOnMinority,
}

/// What a [`Release`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Released {
    /// Released. `receivers` subscribers got the signal.
    Freed { receivers: u64 },
    /// This owner does not hold it.
    NotThere,
    /// The owner does not hold the object, but it is unknown whether it was released or had already been lost.
    ///
    /// That happens in two cases:
    ///
    /// - An earlier release may have succeeded and lost its reply.
    /// - The nodes of a quorum disagree, and those that would decide the majority do not reply.
    Unclear,
}

impl Released {
    /// `Freed` with this number of receivers, or `NotThere` for `None`.
    pub(crate) fn of(receivers: Option<u64>) -> Self {
        receivers.map_or(Self::NotThere, |receivers| Self::Freed { receivers })
    }
}
