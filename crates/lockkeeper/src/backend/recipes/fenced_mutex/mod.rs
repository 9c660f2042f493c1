//! The fenced mutex, which stores its fencing token in Redisson's token key. That key never expires.
//!
//! Otherwise it is stored like the ordinary [`mutex`](super::mutex), and shares its embedded steps and most of its
//! scripts. Only the acquire script is its own.

#[cfg(feature = "redis")]
mod redis;

/// Implements the script calls of the fenced mutex.
pub(super) struct FencedMutexSteps;
