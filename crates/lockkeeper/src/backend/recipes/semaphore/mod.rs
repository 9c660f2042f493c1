//! Redisson's expirable semaphore: a counter of available permits, and the ids of the held ones with their expiries.

mod embedded;
pub(crate) mod permits;
#[cfg(feature = "redis")]
mod redis;

pub(crate) use self::permits::{add, leased_permits};
#[cfg(feature = "redis")]
pub(crate) use self::redis::{SEMAPHORE_LUA, SHARED_SCRIPTS};

pub(super) struct SemaphoreSteps;
