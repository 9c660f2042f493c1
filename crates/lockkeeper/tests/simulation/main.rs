//! Tests that run complete keepers on a simulated network, in virtual time. No test here needs a server.

#[macro_use]
extern crate lockkeeper_testkit;

mod attempts;
mod bursts;
mod candidacies;
mod close_report;
mod detached;
mod detached_stores;
mod draining;
mod expiring;
mod extensions;
mod fixture;
mod holder_lookups;
mod jobs;
mod known_work;
mod kubernetes;
mod leaders;
mod losses;
mod network;
mod own_holds;
mod partitions;
mod pauses;
mod queries;
mod queueing;
mod quorum;
mod recovery;
mod redis;
mod session;
mod slow;
mod spans;
mod turns;
mod winding_down;
mod world;

use lockkeeper_testkit::lanes::main;
