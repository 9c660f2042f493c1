//! The library's integration tests, in one binary. `tests/README.md` says how they are sorted.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

#[macro_use]
extern crate lockkeeper_testkit;

mod chaos;
mod conformance;
mod faults;
mod fixture;
mod model;
mod repository;

use lockkeeper_testkit::lanes::main;
