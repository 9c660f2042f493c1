//! The recipes, which define how each object is stored on Redis and what its steps do.
//!
//! Each object has a folder that implements it twice:
//!
//! - The `.lua` files are the scripts that run on Redis. `redis.rs` implements the trait `Calls`, which turns a step
//!   into a call of such a script.
//! - `embedded.rs` implements the trait `Steps`, which performs the same step on an in-memory model of Redis (`store`).
//!   The embedded engine runs these *embedded steps*.
//!
//! The embedded steps are the specification. The differential test checks that the scripts give the same replies.
//!
//! The other modules are shared by the objects. `keys` names the keys and channels, `stored` has the formats of the
//! values, and `message` those of the pub/sub messages. `script` assembles the Lua scripts. `turns` keeps slow waiters
//! from starving.

pub(crate) mod barrier;
#[cfg(feature = "redis")]
pub(crate) mod calls;
mod counting_semaphore;
mod election;
mod fair_mutex;
mod fenced_mutex;
mod inspect;
mod job;
pub(crate) mod keys;
mod latch;
mod library;
pub(crate) mod message;
pub(crate) mod mutex;
mod number;
pub(crate) mod plain_mutex;
mod rwlock;
#[cfg(test)]
pub(crate) mod samples;
#[cfg(feature = "redis")]
pub(crate) mod script;
pub(crate) mod semaphore;
mod steps;
pub(crate) mod store;
pub(crate) mod stored;
mod turns;

// A build without Redis has no trait `Calls`. `Sync` stands in for it, so that the table below compiles unchanged.
#[cfg(not(feature = "redis"))]
use std::marker::Sync as Calls;

#[cfg(feature = "redis")]
use self::calls::Calls;
use self::steps::Steps;
use crate::engine::{
    BARRIER, COUNTING_SEMAPHORE, ELECTION, FAIR_MUTEX, FENCED_MUTEX, JOB, LATCH, MUTEX, ObjectSpec, PLAIN_MUTEX,
    READER, SEMAPHORE, WRITER,
};

pub(crate) use fair_mutex::fair_queue;
pub(crate) use inspect::{inspect, may_be_data};
pub(crate) use mutex::queued;
pub(crate) use number::read_kind_record;
pub(crate) use rwlock::{RWLOCK_LUA, read_hold_ttls};
pub(crate) use semaphore::leased_permits;
pub(crate) use turns::tickets::return_ticket;

/// An object: its spec, its steps on the embedded engine, and its script calls on Redis.
type ObjectRow = (&'static ObjectSpec, &'static dyn Steps, &'static dyn Calls);

/// The table of all objects. Each step searches it from the start, so the mutex, the most common object, comes first.
static OBJECTS: &[ObjectRow] = &[
    row(&MUTEX, &mutex::MutexSteps),
    (&PLAIN_MUTEX, &mutex::MutexSteps, &plain_mutex::PlainMutexSteps),
    (&FENCED_MUTEX, &mutex::MutexSteps, &fenced_mutex::FencedMutexSteps),
    row(&FAIR_MUTEX, &fair_mutex::FairMutexSteps),
    row(&READER, &rwlock::RwLockSteps),
    row(&WRITER, &rwlock::RwLockSteps),
    row(&SEMAPHORE, &semaphore::SemaphoreSteps),
    row(&COUNTING_SEMAPHORE, &counting_semaphore::CountingSemaphoreSteps),
    row(&ELECTION, &election::ElectionSteps),
    row(&LATCH, &latch::LatchSteps),
    row(&BARRIER, &barrier::BarrierSteps),
    row(&JOB, &job::JobSteps),
];

/// The row of an object for which one type implements both the embedded steps and the script calls.
const fn row<T: Steps + Calls>(spec: &'static ObjectSpec, object: &'static T) -> ObjectRow {
    (spec, object, object)
}

fn row_of(spec: &ObjectSpec) -> &'static ObjectRow {
    let row = OBJECTS.iter().find(|row| row.0 == spec);
    row.expect("every spec is listed in OBJECTS")
}

/// The object's steps on the embedded engine.
pub(crate) fn steps_of(spec: &ObjectSpec) -> &'static dyn Steps {
    row_of(spec).1
}

/// The object's script calls on Redis.
pub(crate) fn calls_of(spec: &ObjectSpec) -> &'static dyn Calls {
    row_of(spec).2
}
