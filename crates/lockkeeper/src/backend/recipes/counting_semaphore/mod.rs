//! Redisson's plain semaphore: only a counter of available permits.

mod embedded;
mod redis;

pub(super) struct CountingSemaphoreSteps;
