//! Acquires [all] of several objects, or [any] one of them.
//!
//! Both kinds of call use the ordinary wait queues of their objects, so no engine knows of sets. This file has what
//! they share: [`SetTimeout`], which applies one wait timeout to many acquires.

mod all;
mod any;
mod member;
mod search;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::all::acquire_all;
pub(crate) use self::any::acquire_any;
pub(crate) use self::member::SetMember;
pub(super) use self::search::Searches;
use super::Core;
use super::attempt::{Request, WaitTimeout};
use super::wait_queue::{GuardInner, WaitQueue};
use crate::base::clock::Moment;
use crate::error::{BusyCause, Error, TimeoutCause};

/// Of many mutexes, this many are read first. Unless nearly all are busy, one of them is free.
const SAMPLE: usize = 16;

/// The first of some names in random order, or nothing if reading them all costs little more.
fn sample_len(names: usize) -> usize {
    if names > 2 * SAMPLE { SAMPLE } else { 0 }
}

type GuardResult = Result<Arc<GuardInner>, Error>;

/// The wait timeout of a call that acquires through several wait queues. Its methods acquire within the remaining time.
///
/// The queues may belong to keepers with different clocks. So the timeout is measured on the clock of one keeper,
/// `core`, and is passed to the others as a remaining duration.
struct SetTimeout<'a> {
    core: &'a Core,
    wait_timeout: WaitTimeout,
    started: Moment,
    deadline: Option<Moment>,
}

impl<'a> SetTimeout<'a> {
    fn start(core: &'a Core, wait_timeout: WaitTimeout) -> Self {
        let started = core.now();
        let deadline = match wait_timeout {
            WaitTimeout::Within(timeout) => Some(started.plus(timeout)),
            WaitTimeout::Try | WaitTimeout::Unlimited => None,
        };
        Self {
            core,
            wait_timeout,
            started,
            deadline,
        }
    }

    fn waited(&self) -> Duration {
        self.core.clock_now().since(self.started)
    }

    fn left(&self) -> Option<Duration> {
        Some(self.deadline?.since(self.core.clock_now()))
    }

    /// The moment `span` from now, or the deadline if that is earlier.
    fn after(&self, span: Duration) -> Moment {
        self.core.clock_now().plus(span).or_earlier(self.deadline)
    }

    /// Waits for one object, for the rest of the wait timeout.
    async fn wait_for(&self, queue: &Arc<WaitQueue>, request: &Request) -> GuardResult {
        let wait_timeout = self.left().map_or(self.wait_timeout, WaitTimeout::Within);
        if wait_timeout == WaitTimeout::Within(Duration::ZERO) {
            return Err(self.timed_out(queue, BusyCause::InUse));
        }
        self.acquire(queue, request, wait_timeout).await
    }

    /// Tries one object without waiting while it is busy. The wait for the server's reply ends at the call's deadline
    /// at the latest.
    async fn try_for(&self, queue: &Arc<WaitQueue>, request: &Request) -> GuardResult {
        self.acquire(queue, request, WaitTimeout::Try).await
    }

    /// Acquires one object with this `wait_timeout`, but never past the call's deadline. It counts nothing in the
    /// metrics, because the set does that once for the whole call.
    async fn acquire(&self, queue: &Arc<WaitQueue>, request: &Request, wait_timeout: WaitTimeout) -> GuardResult {
        let request = Request {
            wait_timeout,
            attempt_limit: request.attempt_limit.map(|limit| limit.after(self.waited())),
            will_wait: request.will_wait || wait_timeout != WaitTimeout::Try,
            ..request.clone()
        };
        let mut retry_deadline = queue.core.settings.retry_deadline(wait_timeout, queue.core.now());
        if let Some(left) = self.left() {
            retry_deadline = retry_deadline.at_most(retry_deadline.since.plus(left));
        }

        let mut result = Box::pin(queue.acquire_uncounted(&request, retry_deadline)).await;
        // Report how long the whole call has waited, and not just this acquire.
        if let Err(Error::TimedOut { waited, .. }) = &mut result {
            *waited = self.waited();
        }
        result
    }

    /// Whether the call should continue after an acquire has ended with `error`.
    fn outlasts(&self, error: &Error) -> bool {
        error.is_retryable() && self.wait_timeout != WaitTimeout::Try && self.left() != Some(Duration::ZERO)
    }

    /// The error for a call that has timed out while the object of `queue` was busy.
    fn timed_out(&self, queue: &WaitQueue, cause: BusyCause) -> Error {
        Error::TimedOut {
            name: queue.target.name.to_string(),
            waited: self.waited(),
            cause: TimeoutCause::Busy(cause),
            held_by: None,
        }
    }
}
