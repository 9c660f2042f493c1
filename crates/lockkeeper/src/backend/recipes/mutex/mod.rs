//! The mutex in Redisson's layout.
//!
//! The lock is a hash under its name, whose TTL is the lease. One field is the holder's owner id, with the value 1,
//! Redisson's count of re-entrant holds. A second field is the *grant record*, which has the hold's fencing tokens.
//!
//! - `redis` builds the calls of the Lua scripts in this folder, and `embedded` has the same steps in Rust.
//! - `key` reads and writes the hold, and `hand_off` manages the queue of waiting processes.
//! - `transfer` detaches and resumes a hold.
//! - `native` models the release that needs no script.
//!
//! The plain mutex, the fair mutex and the Redisson fenced mutex (`Keeper::redisson_fenced_mutex`, in the folder
//! `fenced_mutex/`) reuse much of this code.

mod embedded;
mod hand_off;
mod key;
#[cfg(all(feature = "redis", any(test, feature = "__simulation")))]
pub(crate) mod native;
#[cfg(feature = "redis")]
mod redis;
mod transfer;

pub(crate) use self::hand_off::{grant_remotely, queued};
pub(crate) use self::key::{MUTEX_LUA, busy, end_hold, signal};
#[cfg(feature = "redis")]
pub(crate) use self::redis::{FORCE_RELEASE, RELEASE, native_release, raise_call, serve_waiters_call, transfer_call};

/// Implements the mutex's embedded steps and its script calls.
pub(super) struct MutexSteps;
