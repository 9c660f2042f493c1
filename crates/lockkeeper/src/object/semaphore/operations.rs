//! The operations that read or change the number of permits, shared by both kinds of semaphore.
//!
//! The public methods that call them have the documentation.

use std::time::Duration;

use crate::engine::{Action, Outcome, public_count};
use crate::error::{Error, InvalidInput};
use crate::object::options::QueueRef;

/// The maximum number of permits. Redisson counts them in a signed 32-bit integer.
const MAX_PERMITS: u32 = i32::MAX.cast_unsigned();

/// The maximum time to live of a semaphore: a year.
const MAX_TTL_MS: u64 = 365 * 24 * 60 * 60 * 1000;

/// Creates the semaphore with this many permits, unless it exists. Returns whether it was created.
pub(super) async fn try_set(queue: &QueueRef, permits: u32, ttl: Option<Duration>) -> Result<bool, Error> {
    let permits = checked(permits)?;
    let life_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    if life_ms.is_some_and(|ttl_ms| !(1..=MAX_TTL_MS).contains(&ttl_ms)) {
        return Err(invalid("the time to live must be between a millisecond and a year"));
    }

    let set = queue
        .operate(Action::TrySetPermits { permits, life_ms }, "setting permits")
        .await?;
    Ok(set.took_effect())
}

/// Adds permits, or removes them if `permits` is negative.
pub(super) async fn add(queue: &QueueRef, permits: i64) -> Result<(), Error> {
    at_most(permits.unsigned_abs(), MAX_PERMITS)?;
    let action = Action::AddPermits {
        permits,
        if_there: false,
    };
    queue.operate(action, "adding permits").await?;
    Ok(())
}

pub(super) async fn drain(queue: &QueueRef) -> Result<u32, Error> {
    let drained = queue.operate(Action::DrainPermits, "draining permits").await?;
    Ok(public_count(drained.number()))
}

pub(super) struct PermitCounts {
    pub(super) available: i64,
    /// A counting semaphore reports none as acquired.
    pub(super) acquired: u32,
}

pub(super) async fn count(queue: &QueueRef) -> Result<PermitCounts, Error> {
    match queue.operate(Action::CountPermits, "counting permits").await? {
        Outcome::Permits { available, acquired } => Ok(PermitCounts {
            available,
            acquired: public_count(acquired),
        }),
        other => Ok(PermitCounts {
            available: other.number(),
            acquired: 0,
        }),
    }
}

pub(super) async fn remove(queue: &QueueRef) -> Result<bool, Error> {
    let removed = queue.operate(Action::RemovePermits, "removing a semaphore").await?;
    Ok(removed.took_effect())
}

pub(super) fn checked(permits: u32) -> Result<u64, Error> {
    at_most(permits.into(), MAX_PERMITS)
}

pub(super) fn at_most(permits: u64, max: u32) -> Result<u64, Error> {
    if permits > max.into() {
        return Err(invalid(format!(
            "{permits} permits are too many, at most {max} are allowed"
        )));
    }
    Ok(permits)
}

pub(super) fn invalid(detail: impl Into<String>) -> Error {
    Error::invalid(InvalidInput::Permits, detail)
}
