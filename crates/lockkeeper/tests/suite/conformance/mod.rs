//! Behaviour that all engines and layouts share. Each case is written once and runs on every stage.
//!
//! On the embedded engine the cases run in virtual time, so they measure and wait by tokio's clock.

mod any;
mod barrier;
mod barrier_breaking;
mod blocking;
pub(crate) mod capability;
mod case;
mod counting_semaphore;
mod crowds;
mod declared_permits;
mod dropped;
mod election;
mod extremes;
mod fair;
mod fenced;
mod forced;
mod job_lock;
mod latch;
pub(crate) mod multi;
mod multi_keepers;
mod multi_leases;
mod mutex;
mod numbers;
mod order;
mod ownership;
mod rwlock;
mod rwlock_conversion;
mod rwlock_fairness;
mod rwlock_reentry;
mod scan;
mod semaphore;
mod semaphore_counts;
mod table;
mod thousands;
mod waiting;

use lockkeeper::{Error, LossReason};

pub(crate) use self::table::Stages;
use crate::fixture::Stage;

/// The error for a hold that was removed on the server.
const GONE: Error = Error::Lost(LossReason::GoneOnServer);
