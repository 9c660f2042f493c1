//! Redisson's plain semaphore: only a counter of available permits.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

pub(super) struct CountingSemaphoreSteps;
