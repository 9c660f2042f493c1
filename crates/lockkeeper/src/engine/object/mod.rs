//! The objects, each in a folder: its spec, its steps on the embedded engine, and the scripts that do the same on Redis.
//!
//! The embedded steps are the specification, and the scripts agree with them reply by reply.

mod barrier;
pub(crate) mod calls;
mod counting_semaphore;
mod election;
mod fair_mutex;
mod fenced_mutex;
mod inspect;
mod latch;
mod multi_mutex;
mod mutex;
mod number;
mod plain_mutex;
mod rwlock;
#[cfg(test)]
pub(crate) mod samples;
mod semaphore;
mod steps;

use std::sync::Arc;

use self::calls::Calls;
use self::steps::Steps;
use super::{InFlightRequests, Layout, ObjectSpec, OwnerIds, Target};
use crate::base::kind::ObjectKind;
use crate::base::owner::Owner;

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
pub(crate) use rwlock::{READ_HOLDS, READER, WRITER, are_too_many, hold_left, waiting_writers};
pub(crate) use semaphore::{SEMAPHORE, has_ended};

/// The operations that objects have beside being held, or instead of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Set the count of a latch that has none; answers 1 if that was done, else 0.
    SetCount(u64),
    /// Count a latch down; answers the count that is left.
    CountDown,
    /// Tell the count of a latch.
    Count,
    /// The same for who waits, and knows that it was closed at a server time of `since` microseconds (0 if it knows nothing):
    /// answers the count and how long the latch is there, or [`LATCH_OPENED`] and the like if it has ended since then.
    AwaitLatch { since: u64 },
    /// Remove a latch whatever its count; answers 1 if there was one, else 0.
    RemoveLatch,
    /// Let no token below this be the last one on record, for a hold of so many milliseconds that several servers granted;
    /// answers the last token. The mark is the owner.
    RaiseToken { floor: u64, lease: u64 },
    /// Something at a barrier.
    Barrier(BarrierAction),
    /// Set the permits of a semaphore that has none, for so many milliseconds or for ever; answers 1 if that was done, else 0.
    TrySetPermits { permits: u64, life: Option<u64> },
    /// Set the permits of a leased semaphore, those that are held counted in.
    SetPermits(u64),
    /// Add so many permits, or take so many away; answers 0 if the semaphore had to be there for that and is not, else 1.
    AddPermits { permits: i64, if_there: bool },
    /// Take away all permits that are available; answers how many.
    DrainPermits,
    /// Tell how many permits are available, and how many are held.
    CountPermits,
    /// Remove a semaphore with all that is held of it; answers 1 if there was one, else 0.
    RemovePermits,
}

impl Action {
    /// Whether it changes something that a repeat would change again, so that its answer is kept.
    pub(crate) const fn is_change(self) -> bool {
        match self {
            Self::Count | Self::AwaitLatch { .. } | Self::CountPermits | Self::RaiseToken { .. } => false,
            // The steps of a party have a record of their own.
            Self::Barrier(action) => matches!(action, BarrierAction::Reset { .. }),
            _ => true,
        }
    }
}

/// What an object does beside being held. An operation that changes something carries a mark, under which its answer is
/// kept: the same mark again changes nothing and gets the same answer.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) target: Arc<Target>,
    pub(crate) action: Action,
    pub(crate) mark: Owner,
    pub(crate) requests: Arc<InFlightRequests>,
}

impl Operation {
    pub(crate) fn new(target: &Arc<Target>, action: Action, mark: &Owner) -> Self {
        Self {
            target: Arc::clone(target),
            action,
            mark: mark.clone(),
            requests: Arc::new(InFlightRequests::new()),
        }
    }
}

/// The answer to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Number(i64),
    /// What who waits for a latch is told: the count or how it ended, and how many milliseconds it has left, if it is there and ends.
    Latch {
        count: i64,
        time_left: Option<u64>,
    },
    /// What a party of a barrier is told.
    ParticipantState(ParticipantState),
    Barrier(BarrierState),
    Permits {
        available: i64,
        acquired: i64,
    },
}

impl Outcome {
    /// What a participant of a barrier is told.
    pub(crate) const fn standing(&self) -> ParticipantState {
        match self {
            Self::ParticipantState(standing) => *standing,
            _ => ParticipantState::Left,
        }
    }

    /// The number that most actions answer with.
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

/// What a step found under a key: the type of the key with the mode of a hash that has one, the name of an object on record, or
/// `permits` for a number that has some beside it.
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
