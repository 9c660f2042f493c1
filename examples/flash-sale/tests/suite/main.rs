//! Tests of the service from outside: over HTTP, in the database, and in a real browser.

#[macro_use]
extern crate lockkeeper_testkit;

mod browser;
mod cancelling;
mod contract;
mod crowds;
mod databases;
mod deployments;
mod fencing;
mod fixture;
mod hanging;
mod mixing;
mod sales;
mod stopping;

use lockkeeper_testkit::lanes::main;
