//! Faults between a keeper and one server: known bugs of other libraries, and general hazards.
//!
//! Each case runs on a real server, mostly behind a proxy that breaks one exact request or reply.

mod barrier;
mod bed;
mod cooldown;
mod data;
mod election;
mod kinds;
mod latch;
mod multi;
mod native_release;
mod outages;
mod plain_queue;
mod refusals;
mod remote_handoff;
mod rwlock;
mod scripts;
mod semaphores;
mod short_waits;
mod signals;
mod silent_connections;
mod unknown_outcomes;
mod wake_ups;

use crate::in_both_layouts;
