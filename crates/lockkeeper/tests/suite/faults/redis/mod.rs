//! Redis in all its deployments.

pub(crate) mod cluster;
mod connecting;
mod crowds;
mod doctor;
mod eviction;
mod handles;
mod holds;
mod listing;
#[cfg(feature = "__full-tests")]
mod maintenance;
mod managed;
mod objects;
mod optimistic;
mod prefix;
mod processes;
mod quorum;
#[cfg(feature = "__full-tests")]
mod remedies;
pub(crate) mod replicas;
mod restart_pause;
mod security;
mod sentinel;
mod server;
mod sizes;
mod tokens;
