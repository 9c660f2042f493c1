//! A server that fails, refuses or loses data, and a network that loses requests and replies.

mod closing;
mod data;
mod late_requests;
mod leases;
mod outages;
mod refusals;
mod short_waits;
mod signals;
mod unknown_outcomes;
mod unlimited_waits;

use std::assert_matches;
use std::fmt::Debug;
use std::time::Duration;

use lockkeeper::Error;

use crate::fixture::timed;

/// Asserts that a call reports an unreachable server, and not contention. Returns how long it took.
async fn time_until_unreachable<T: Debug>(call: impl Future<Output = Result<T, Error>>) -> Duration {
    let (outcome, took) = timed(call).await;
    let error = outcome.unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    assert!(!error.is_busy(), "{error:?}");
    took
}

/// Asserts that a wait times out. Returns how long it took.
async fn time_until_timeout<T: Debug>(call: impl Future<Output = Result<T, Error>>) -> Duration {
    let (outcome, took) = timed(call).await;
    assert_matches!(outcome, Err(Error::TimedOut { .. }));
    took
}
