//! The tests of the test kit. They are one program, so that it is linked once and its tests run side by side.

#[macro_use]
extern crate lockkeeper_testkit;

mod cluster;
mod history;
mod history_random;
mod postgres;
mod process;
mod proxy_basics;
mod proxy_faults;
mod register;
mod replicated;
mod runner;
mod server;
mod wait;

use lockkeeper_testkit::lanes::main;
