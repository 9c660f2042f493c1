//! Tests that run on both engines.

mod differential;
mod fair;
mod redis_keys;
pub(super) mod stage;
mod steps;
pub(super) mod stopped_timers;
