//! The fair mutex, which serves the callers of all processes in the order of their arrival.
//!
//! It is stored as in Redisson: the hash of an ordinary mutex, and a queue with one entry for each waiting caller.
//! `queue` explains the rules of that queue. `redis` builds the script calls, and `embedded` has the same steps in
//! Rust.

mod embedded;
mod queue;
#[cfg(feature = "redis")]
mod redis;

pub(crate) use self::queue::fair_queue;
use crate::engine::Acquire;

/// Implements the fair mutex's embedded steps and its script calls.
pub(super) struct FairMutexSteps;

/// How long a silent waiter keeps its position, by the caller's setting.
fn grace_ms(step: &Acquire) -> u64 {
    let entry = step.if_busy.entry;
    entry.map_or(step.head_grace_ms, |entry| entry.grace_ms).max(1)
}
