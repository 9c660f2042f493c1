//! Callers under load while servers and processes fail.
//!
//! Each scenario lists its jobs and its faults. The [`driver`] runs them, and the [`checker`] judges the recorded
//! history. A run is short, unless `LOCKKEEPER_SOAK_SECONDS` says for how long it repeats its faults.
//! `LOCKKEEPER_SEED` replays the random choices.

mod barrier;
mod caller;
mod checker;
mod cluster;
mod driver;
mod job;
mod kubernetes;
mod packets;
mod postgres;
pub(crate) mod processes;
mod quorum;
mod sentinel;
mod server;
mod session;
