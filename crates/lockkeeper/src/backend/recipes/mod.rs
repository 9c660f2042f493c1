//! The objects. Each folder has a spec, the embedded steps, and the scripts that do the same on Redis.
//!
//! The embedded steps are the specification. The differential test checks that the scripts give the same replies.

pub(crate) mod barrier;
pub(crate) mod batch;
pub(crate) mod calls;
mod counting_semaphore;
mod election;
mod fair_mutex;
mod fenced_mutex;
mod inspect;
mod latch;
mod multi_mutex;
pub(crate) mod mutex;
mod number;
pub(crate) mod plain_mutex;
mod rwlock;
#[cfg(test)]
pub(crate) mod samples;
pub(crate) mod script;
pub(crate) mod semaphore;
mod steps;
pub(crate) mod store;

use std::sync::Arc;

use self::calls::Calls;
use self::steps::Steps;
use crate::base::kind::ObjectKind;
use crate::base::owner::Owner;
use crate::engine::{InFlightRequests, Layout, ObjectSpec, OwnerIds, Target};

pub use barrier::BarrierState;
pub(crate) use barrier::{BARRIER, BarrierAction, BarrierSeat, ParticipantState};
pub(crate) use counting_semaphore::COUNTING_SEMAPHORE;
pub(crate) use election::ELECTION;
pub(crate) use fair_mutex::{FAIR_MUTEX, fair_queue};
pub(crate) use fenced_mutex::FENCED_MUTEX;
pub(crate) use inspect::inspect;
pub(crate) use latch::{LATCH, LATCH_GONE, LATCH_OPENED, LATCH_REMOVED};
pub(crate) use multi_mutex::MULTI_MUTEX;
pub(crate) use mutex::{JOB_LOCK, MUTEX, queued};
pub(crate) use number::kind_on_record;
pub(crate) use plain_mutex::{PLAIN_JOB_LOCK, PLAIN_MUTEX};
pub(crate) use rwlock::{READER, RWLOCK_LUA, WRITER, read_hold_ttls, waiting_writers};
pub(crate) use semaphore::{SEMAPHORE, has_expired};

/// The action of an [`Operation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Sets the count of a latch that has none. Returns 1 if it did, else 0.
    SetCount(u64),
    /// Decrements a latch. Returns the remaining count.
    CountDown,
    /// Returns the count of a latch.
    Count,
    /// Returns the count and TTL of a latch, or how it ended (such as [`LATCH_OPENED`]) after `since`.
    ///
    /// `since` is the server time in microseconds at which the waiter saw it closed, or 0.
    AwaitLatch { since: u64 },
    /// Deletes a latch whatever its count. Returns 1 if it existed, else 0.
    RemoveLatch,
    /// Raises the last recorded token to `floor` and returns it, for a hold that several servers granted.
    ///
    /// `lease` is in milliseconds. The idempotency key is the owner id.
    RaiseToken { floor: u64, lease: u64 },
    /// Returns 1 if this owner holds the mutex and no other client is known to wait for it, else 0.
    ///
    /// The idempotency key is the owner id.
    CheckWaiters,
    /// An operation on a barrier.
    Barrier(BarrierAction),
    /// Creates a semaphore unless it exists, with an optional TTL in milliseconds. Returns 1 if it did, else 0.
    TrySetPermits { permits: u64, life: Option<u64> },
    /// Sets the total of a semaphore with leased permits, including the held ones.
    SetPermits(u64),
    /// Adds or removes permits. Returns 0 if the semaphore must exist and does not, else 1.
    AddPermits { permits: i64, if_there: bool },
    /// Removes all available permits. Returns their number.
    DrainPermits,
    /// Returns the numbers of available and held permits.
    CountPermits,
    /// Deletes a semaphore and its held permits. Returns 1 if it existed, else 0.
    RemovePermits,
}

impl Action {
    /// Whether a retry would change the state again, so that the result must be stored.
    pub(crate) const fn is_change(self) -> bool {
        match self {
            Self::Count | Self::AwaitLatch { .. } | Self::CountPermits => false,
            Self::RaiseToken { .. } | Self::CheckWaiters => false,
            // A participant's seat already makes its steps idempotent.
            Self::Barrier(action) => matches!(action, BarrierAction::Reset { .. }),
            _ => true,
        }
    }
}

/// A step other than acquire, renew and release.
///
/// The result of a change is stored under its idempotency key. A retry gets that result and changes nothing.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) target: Arc<Target>,
    pub(crate) action: Action,
    pub(crate) idempotency_key: Owner,
    pub(crate) requests: Arc<InFlightRequests>,
}

impl Operation {
    pub(crate) fn new(target: &Arc<Target>, action: Action, idempotency_key: &Owner) -> Self {
        Self {
            target: Arc::clone(target),
            action,
            idempotency_key: idempotency_key.clone(),
            requests: Arc::new(InFlightRequests::new()),
        }
    }
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Number(i64),
    /// For a waiter of a latch: the count or how the latch ended, and its TTL in milliseconds if it has one.
    Latch {
        count: i64,
        time_left: Option<u64>,
        /// Stands in for the server time as the waiter's next `since`, if the servers report no time.
        version: Option<u64>,
    },
    /// For a participant of a barrier.
    ParticipantState(ParticipantState),
    Barrier(BarrierState),
    Permits {
        available: i64,
        acquired: i64,
    },
}

impl Outcome {
    /// The state of a barrier's participant.
    pub(crate) const fn participant_state(&self) -> ParticipantState {
        match self {
            Self::ParticipantState(state) => *state,
            _ => ParticipantState::Left,
        }
    }

    /// The number that most actions return.
    pub(crate) const fn number(&self) -> i64 {
        match self {
            Self::Number(number) | Self::Latch { count: number, .. } => *number,
            Self::ParticipantState(_) | Self::Barrier(_) => 0,
            Self::Permits { available, .. } => *available,
        }
    }
}

/// An object: its spec, its steps on the embedded engine, and its script calls on Redis.
type ObjectRow = (&'static ObjectSpec, &'static dyn Steps, &'static dyn Calls);

/// All objects. Each step searches this table, so the mutex comes first.
static OBJECTS: &[ObjectRow] = &[
    row(&MUTEX, &mutex::MutexSteps),
    (&PLAIN_MUTEX, &mutex::MutexSteps, &plain_mutex::PlainMutexSteps),
    row(&FENCED_MUTEX, &fenced_mutex::FencedMutexSteps),
    row(&FAIR_MUTEX, &fair_mutex::FairMutexSteps),
    row(&MULTI_MUTEX, &multi_mutex::MultiMutexSteps),
    row(&JOB_LOCK, &mutex::MutexSteps),
    (&PLAIN_JOB_LOCK, &mutex::MutexSteps, &plain_mutex::PlainMutexSteps),
    row(&READER, &rwlock::RwLockSteps),
    row(&WRITER, &rwlock::RwLockSteps),
    row(&SEMAPHORE, &semaphore::SemaphoreSteps),
    row(&COUNTING_SEMAPHORE, &counting_semaphore::CountingSemaphoreSteps),
    row(&ELECTION, &election::ElectionSteps),
    row(&LATCH, &latch::LatchSteps),
    row(&BARRIER, &barrier::BarrierSteps),
];

const fn row(spec: &'static ObjectSpec, object: &'static (impl Steps + Calls)) -> ObjectRow {
    (spec, object, object)
}

fn row_of(spec: &ObjectSpec) -> &'static ObjectRow {
    let row = OBJECTS.iter().find(|row| row.0 == spec);
    row.expect("every spec is listed in OBJECTS")
}

/// The specs of all objects.
pub(crate) fn all_specs() -> impl Iterator<Item = &'static ObjectSpec> {
    OBJECTS.iter().map(|row| row.0)
}

/// The object's steps on the embedded engine.
pub(crate) fn steps_of(spec: &ObjectSpec) -> &'static dyn Steps {
    row_of(spec).1
}

/// The object's script calls on Redis.
pub(crate) fn calls_of(spec: &ObjectSpec) -> &'static dyn Calls {
    row_of(spec).2
}

/// The mutex in this layout.
pub(crate) const fn mutex_in(layout: Layout) -> &'static ObjectSpec {
    match layout {
        Layout::Redisson => &MUTEX,
        Layout::Plain => &PLAIN_MUTEX,
    }
}

/// The job lock in this layout.
pub(crate) const fn job_lock_in(layout: Layout) -> &'static ObjectSpec {
    match layout {
        Layout::Redisson => &JOB_LOCK,
        Layout::Plain => &PLAIN_JOB_LOCK,
    }
}

/// Parses the kind that a step reported for a wrong key.
///
/// `found` is a Redis type with the mode of a hash, the name in a kind record, or `permits` for a counter with leased
/// permits.
pub(crate) fn kind_of_found(found: &str) -> ObjectKind {
    let mode = found.strip_prefix("hash ").filter(|mode| !mode.is_empty());
    let spec = all_specs().find(|spec| {
        let has_permits = found == "permits" && spec.owner_ids == OwnerIds::Permits;
        Some(spec.mode) == mode || spec.kind.name() == found || has_permits
    });
    let types = ["string", "list", "set", "zset", "stream"];
    match (spec, types.into_iter().find(|known| *known == found)) {
        (Some(spec), _) => spec.kind,
        (None, Some(known)) => ObjectKind::Other(known),
        (None, None) if found.starts_with("hash") => ObjectKind::Other("hash"),
        (None, None) => ObjectKind::Other("value of a module"),
    }
}
