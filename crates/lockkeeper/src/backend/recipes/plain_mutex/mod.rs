//! The mutex in the plain layout: a string with the owner id, as `SET name value NX PX ms` writes it.
//!
//! It shares its embedded steps with the [`mutex`](super::mutex), but has no queue. A release wakes all waiters, and
//! they also poll, because other libraries release without a message.

#[cfg(feature = "redis")]
mod redis;

#[cfg(feature = "redis")]
pub(crate) use self::redis::release_uncontended_call;

pub(super) struct PlainMutexSteps;
