//! Callers under load while servers and processes fail at random.

mod callers;
mod cluster;
pub(crate) mod processes;
mod quorum;
mod sentinel;
mod server;
mod session;
