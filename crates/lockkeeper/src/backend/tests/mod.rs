//! Tests that run on both engines.

mod differential;
mod fair;
pub(super) mod stopped_timers;
