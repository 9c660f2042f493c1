//! The mutex that serves the callers of all processes in arrival order: Redisson's hash, and a queue of waiters.

mod embedded;
mod queue;
#[cfg(feature = "redis")]
mod redis;

pub(crate) use self::queue::fair_queue;

pub(super) struct FairMutexSteps;
