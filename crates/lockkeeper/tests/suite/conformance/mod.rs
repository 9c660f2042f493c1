//! The conformance tests: behaviour that all engines and layouts share. Each case is written once and runs on every
//! `StoreUnderTest`, which is a real store or a model of one.
//!
//! On the models the cases run in virtual time, so they measure and wait by tokio's clock. A case that also runs on
//! real servers must not depend on timing. It waits for states that it can observe, and none of its leases expires by
//! itself. The cases in `real_clock` are the only exception.

mod any;
mod barrier;
mod barrier_breaking;
mod blocking;
mod candidacy;
pub(crate) mod capability;
mod case;
mod counting_semaphore;
mod crowds;
mod declared_permits;
mod detached;
mod dropped;
mod election;
mod exit;
mod expiring;
mod extending;
mod extremes;
mod fair;
mod fenced;
mod forced;
mod job;
mod known_work;
mod latch;
mod layouts;
mod mixed_leases;
pub(crate) mod multi;
mod multi_keepers;
mod multi_leases;
mod mutex;
mod numbers;
mod order;
mod ownership;
mod real_clock;
mod rwlock;
mod rwlock_conversion;
mod rwlock_fairness;
mod rwlock_reentry;
mod scan;
mod semaphore;
mod semaphore_counts;
mod table;
mod thousands;
mod timing;
mod waiting;

use std::assert_matches;

use lockkeeper::{Error, InvalidInput, LossReason};

pub(crate) use self::table::StoreSet;
use crate::fixture::StoreUnderTest;

/// The reason for the loss of a hold that was removed on the server.
const GONE: LossReason = LossReason::GoneOnServer;

/// Asserts that a call has failed with [`Error::Invalid`], and that the error blames this input.
#[track_caller]
fn assert_invalid_input<T>(result: Result<T, Error>, expected: InvalidInput) {
    let error = result.err();
    assert_matches!(&error, Some(Error::Invalid { what, .. }) if *what == expected);
}
