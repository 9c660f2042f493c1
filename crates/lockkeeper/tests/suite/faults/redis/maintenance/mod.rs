//! Follows the guide's procedures for Redis, and then does what an operator does next: a restart and a failover.

mod access;
mod application;
mod failover;
mod operator;
mod persistence;
mod quorum;
mod saving;
mod tls;
