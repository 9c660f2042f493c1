//! Tests that run the `lockkeeper` executable. They share one binary, because each test binary is linked separately.

#[macro_use]
extern crate lockkeeper_testkit;

mod cli;
mod commands;
#[cfg(all(
    feature = "console",
    feature = "etcd",
    feature = "kubernetes",
    feature = "postgres",
    feature = "zookeeper"
))]
mod consensus;
#[cfg(feature = "console")]
mod console;
mod exit;
mod operations;
mod terminal;
mod usage;

use lockkeeper_testkit::lanes::main;
