//! Tests that run complete keepers, with the real Redis back end, against a model of Redis in virtual time.
//!
//! Only the tests in `contract` need a server.

#[macro_use]
extern crate lockkeeper_testkit;

mod cluster;
mod contract;
mod fixture;
mod oracle;
mod replicas;
mod search;
mod sentinel;
mod server;

use lockkeeper_testkit::lanes::main;
