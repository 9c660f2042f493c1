//! Tests that run on both engines.

pub(super) mod clocked_engine;
mod differential;
mod fair;
mod redis_keys;
mod steps;
pub(super) mod stopped_timers;
