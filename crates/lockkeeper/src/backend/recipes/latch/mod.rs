//! The count-down latch, stored as in Redisson: a counter that exists only while it is positive.
//!
//! The latch is *closed* while the counter exists, and *opens* when it is counted down to zero.
//!
//! A waiter may miss the message that the latch has opened. It then cannot tell from the counter whether the latch was
//! opened or removed, or has even been set again. So Lockkeeper adds the *end record*, a key that says how and when the
//! latch last ended.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::engine::{IDEMPOTENCY_TTL_MS, LatchState};

/// TTL of the end record in milliseconds. It exceeds the time between two polls of a waiter, so no waiter misses it.
const LATCH_END_TTL: u64 = IDEMPOTENCY_TTL_MS;

/// The message that the latch has opened.
///
/// Redisson's waiters return on it without reading the counter, so only the step that reaches zero may publish it.
const OPEN_MESSAGE: i64 = 0;
/// The message that the latch was set or removed.
const CLOSED_MESSAGE: i64 = 1;

const LATCH_OPENED: i64 = LatchState::Opened.code();
const LATCH_REMOVED: i64 = LatchState::Removed.code();
const LATCH_GONE: i64 = LatchState::Gone.code();

const LATCH_LUA: LuaLibrary = library!(
    "shared.lua",
    LATCH_OPENED,
    LATCH_REMOVED,
    LATCH_GONE,
    LATCH_END_TTL,
    OPEN_MESSAGE,
    CLOSED_MESSAGE
);

/// Implements the latch's embedded steps and its script calls.
pub(super) struct LatchSteps;
