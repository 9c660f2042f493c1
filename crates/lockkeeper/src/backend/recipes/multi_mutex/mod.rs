//! Several mutexes held together: all or none.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

pub(super) struct MultiMutexSteps;
