//! Acquires [all] of several objects, or [any] one of them, through their ordinary wait queues.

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
use super::attempt::{WaitTimeout, Request};
use super::wait_queue::{GuardInner, WaitQueue};
use crate::base::clock::Moment;
use crate::error::Error;

type GuardResult = Result<Arc<GuardInner>, Error>;

/// The budget of a call that uses several queues. Their keepers may have different clocks, so it runs on one of them.
struct SetTimeout<'a> {
    core: &'a Core,
    wait_timeout: WaitTimeout,
    started: Moment,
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

    /// The time after `span`, or else the deadline.
    fn after(&self, span: Duration) -> Moment {
        self.core.clock_now().plus(span).min(self.deadline)
    }

    /// Waits for one object with the rest of the budget.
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

    /// Makes one attempt, and waits for its reply up to the deadline.
    async fn try_for(&self, queue: &Arc<WaitQueue>, request: &Request) -> GuardResult {
        self.acquire(queue, request, WaitTimeout::Try).await
    }

    async fn acquire(&self, queue: &Arc<WaitQueue>, request: &Request, wait_timeout: WaitTimeout) -> GuardResult {
        let request = Request {
            wait_timeout,
            will_wait: request.will_wait || wait_timeout != WaitTimeout::Try,
            ..request.clone()
        };
        let mut retry_deadline = queue.core.settings.retry_deadline(wait_timeout, queue.core.now());
        if self.deadline < Moment::MAX {
            retry_deadline = retry_deadline.at_most(retry_deadline.since.plus(self.left()));
        }
        let mut result = Box::pin(queue.acquire_uncounted(&request, retry_deadline)).await;
        if let Err(Error::TimedOut { waited, .. }) = &mut result {
            *waited = self.waited();
        }
        result
    }

    /// Whether the call goes on after a failed attempt.
    fn outlasts(&self, error: &Error) -> bool {
        error.is_retryable() && self.wait_timeout != WaitTimeout::Try && !self.left().is_zero()
    }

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
