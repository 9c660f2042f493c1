//! The counting semaphore, which is only a counter of available permits. It is stored like Redisson's `RSemaphore`.
//!
//! Its permits have no owner and no lease. This folder has the acquire, and the release that undoes a cancelled
//! acquire. All other operations are shared with the `semaphore` folder.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

/// Implements the counting semaphore's embedded steps and its script calls.
pub(super) struct CountingSemaphoreSteps;
