//! The fenced mutex, which corresponds to Redisson's fenced lock.
//!
//! Every mutex of Lockkeeper has fencing tokens. This one also stores them in the helper key in which Redisson counts
//! its own, so that the tokens of both libraries rise together. That key never expires.
//!
//! In all else it is stored like the ordinary [`mutex`](super::mutex), and shares its embedded steps and most of its
//! scripts. Only the acquire script is its own.

#[cfg(feature = "redis")]
mod redis;

/// Implements the script calls of the fenced mutex.
pub(super) struct FencedMutexSteps;
