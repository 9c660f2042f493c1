//! The mutex in the plain layout: a string with the owner id, as `SET name value NX PX ms` writes it.
//!
//! This layout has no queue on the server, so a release wakes all waiters. The waiters also poll, because other
//! libraries release such a lock without a message.
//!
//! This folder has only the scripts and their calls. The embedded steps are those of the [`mutex`](super::mutex).

#[cfg(feature = "redis")]
mod redis;

#[cfg(feature = "redis")]
pub(crate) use self::redis::release_uncontended_call;

/// Implements the script calls of the plain mutex.
pub(super) struct PlainMutexSteps;
