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

/// Implements the fair mutex's embedded steps and its script calls.
pub(super) struct FairMutexSteps;
