//! The mutex in Redisson's layout: a hash of the owner id and its grant record. A job lock's key lasts for its period.

mod embedded;
mod hand_off;
mod key;
#[cfg(feature = "redis")]
mod redis;

pub(crate) use self::hand_off::{grant_remotely, queued};
pub(crate) use self::key::{MUTEX_LUA, busy, end_hold, signal};
#[cfg(feature = "redis")]
pub(crate) use self::redis::{ACQUIRE_BATCH, FORCE_RELEASE, RELEASE, RELEASE_BATCH, cooldown_call, raise_call};

pub(super) struct MutexSteps;
