//! The semaphore with leased permits, stored like Redisson's expirable semaphore.
//!
//! The main key is a counter of the available permits. A sorted set has the id of each held permit, scored by the
//! expiry of its lease. `permits` has the operations on the counter, which the counting semaphore shares. `redis`
//! builds the script calls, and `embedded` has the same steps in Rust.

mod embedded;
pub(crate) mod permits;
#[cfg(feature = "redis")]
mod redis;

pub(crate) use self::permits::{add, leased_permits};
#[cfg(feature = "redis")]
pub(crate) use self::redis::{SEMAPHORE_LUA, SHARED_SCRIPTS};

/// Implements the semaphore's embedded steps and its script calls.
pub(super) struct SemaphoreSteps;
