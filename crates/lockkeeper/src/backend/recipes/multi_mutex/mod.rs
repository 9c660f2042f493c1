//! Several mutexes held together: all or none.

mod embedded;
mod redis;

pub(super) struct MultiMutexSteps;
