//! The mutex whose token is stored in Redisson's token key, which never expires. Only its acquire script is its own.
//!
//! It shares its embedded steps with the [`mutex`](super::mutex).

#[cfg(feature = "redis")]
mod redis;

pub(super) struct FencedMutexSteps;
