//! The library's integration tests, in one binary. `tests/README.md` says how they are sorted.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// The basic build leaves out the cases that use some helpers. The full build checks them.
#![cfg_attr(not(feature = "__full-tests"), allow(dead_code, unused_imports, unused_macros))]

#[macro_use]
extern crate lockkeeper_testkit;

#[cfg(feature = "__full-tests")]
mod chaos;
mod conformance;
mod faults;
mod fixture;
mod model;
mod repository;

use lockkeeper_testkit::lanes::main;
