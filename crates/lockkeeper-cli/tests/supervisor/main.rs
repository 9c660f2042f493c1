//! The tests of the supervisor, which exists only on Linux.

#[cfg_attr(target_os = "linux", macro_use)]
extern crate lockkeeper_testkit;

#[cfg(target_os = "linux")]
mod linux;

#[cfg(target_os = "linux")]
use linux::main;
#[cfg(not(target_os = "linux"))]
use lockkeeper_testkit::lanes::main;
