//! Acquires [all] of several objects, or [any] one of them.
//!
//! Both kinds of call use the ordinary wait queues of their objects, so no engine knows of sets. This file has what
//! they share: [`SetTimeout`], which applies one wait timeout to many acquires.
//!
//! In this file, a *call* is the user's one call for the whole set, and an *acquire* is its request for one object.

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
use crate::error::Error;

type GuardResult = Result<Arc<GuardInner>, Error>;

/// The wait timeout of a call that acquires through several wait queues. Its methods acquire within the remaining time.
///
/// The queues may belong to keepers with different clocks. So the timeout is measured on the clock of one keeper,
/// `core`, and is passed to the others as a remaining duration.
struct SetTimeout<'a> {
    core: &'a Core,
    wait_timeout: WaitTimeout,
    started: Moment,
    /// When the call times out. [`Moment::MAX`] for a call without a wait timeout, and for a try, whose acquires each
    /// have the usual timeout of a try.
    deadline: Moment,
}

impl<'a> SetTimeout<'a> {
    fn start(core: &'a Core, wait_timeout: WaitTimeout) -> Self {
        let started = core.now();
        let deadline = match wait_timeout {
            WaitTimeout::Within(timeout) => started.plus(timeout),
            WaitTimeout::Try | WaitTimeout::Unlimited => Moment::MAX,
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

    fn left(&self) -> Duration {
        self.deadline.since(self.core.clock_now())
    }

    /// The moment `span` from now, or the deadline if that is earlier.
    fn after(&self, span: Duration) -> Moment {
        self.core.clock_now().plus(span).min(self.deadline)
    }

    /// Waits for one object, for the rest of the wait timeout.
    async fn wait_for(&self, queue: &Arc<WaitQueue>, request: &Request) -> GuardResult {
        let wait_timeout = match self.wait_timeout {
            WaitTimeout::Within(_) => WaitTimeout::Within(self.left()),
            wait_timeout => wait_timeout,
        };
        if wait_timeout == WaitTimeout::Within(Duration::ZERO) {
            return Err(self.timed_out(queue));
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
            // `will_wait` makes the acquire accept a busy reply while the server keeps a free object for other waiters.
            // It can be set even for a try, because a set first tries its objects, and waits for them afterwards.
            will_wait: request.will_wait || wait_timeout != WaitTimeout::Try,
            ..request.clone()
        };
        // The retry deadline says when the acquire stops retrying failed requests. It must not be later than the call's
        // deadline. But it is on the clock of the queue's keeper, which may not be the clock of `self.core`. So the cap
        // is `since`, which is the current time on the queue's clock, plus the time that the call has left.
        let mut retry_deadline = queue.core.settings.retry_deadline(wait_timeout, queue.core.now());
        if self.deadline < Moment::MAX {
            retry_deadline = retry_deadline.at_most(retry_deadline.since.plus(self.left()));
        }
        let mut result = Box::pin(queue.acquire_uncounted(&request, retry_deadline)).await;
        // Report how long the whole call has waited, and not just this acquire.
        if let Err(Error::TimedOut { waited, .. }) = &mut result {
            *waited = self.waited();
        }
        result
    }

    /// Whether the call should continue after an acquire has ended with `error`. All of this must be true:
    ///
    /// - The error is retryable, as a busy reply is.
    /// - The call is not a try.
    /// - Its wait timeout has not expired.
    fn outlasts(&self, error: &Error) -> bool {
        error.is_retryable() && self.wait_timeout != WaitTimeout::Try && !self.left().is_zero()
    }

    /// The error for a call that has timed out while the object of `queue` was busy.
    fn timed_out(&self, queue: &WaitQueue) -> Error {
        Error::TimedOut {
            name: queue.target.name.to_string(),
            waited: self.waited(),
            was_busy: true,
            held_by: None,
            is_unset: false,
        }
    }
}
