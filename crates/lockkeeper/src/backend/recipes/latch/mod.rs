//! Redisson's count-down latch: a counter that exists only while it is positive.
//!
//! Our *end record* beside it says how and when the latch last ended, for a waiter that missed the message.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::engine::{IDEMPOTENCY_TTL, LATCH_GONE, LATCH_OPENED, LATCH_REMOVED};

/// TTL of the end record in milliseconds. It is longer than the time between two polls of a waiter.
const LATCH_END_TTL: u64 = IDEMPOTENCY_TTL;

/// Redisson's waiters trust this message, so only the step that reaches zero may publish it.
const OPEN_MESSAGE: i64 = 0;
const CLOSED_MESSAGE: i64 = 1;

const LATCH_LUA: LuaLibrary = library!(
    "shared.lua",
    LATCH_OPENED,
    LATCH_REMOVED,
    LATCH_GONE,
    LATCH_END_TTL,
    OPEN_MESSAGE,
    CLOSED_MESSAGE
);

pub(super) struct LatchSteps;
