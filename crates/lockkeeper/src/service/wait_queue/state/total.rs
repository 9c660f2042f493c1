//! Lets the latest total that a caller has declared for a semaphore replace those of the queued callers.
//!
//! Each attempt writes its total. A queue of callers with an old one would undo a change for as long as it lasts.

use std::borrow::Cow;

use super::QueueState;
use crate::error::{Error, InvalidInput};
use crate::service::attempt::Request;
use crate::service::wait_queue::waiter::LocalWaiter;

impl QueueState {
    /// Notes the total of a caller that has just arrived.
    pub(super) fn note_total(&mut self, request: &Request) {
        if request
            .total_permits
            .is_none_or(|total| self.total_permits == Some(total))
        {
            return;
        }

        self.total_permits = request.total_permits;
        if self.has_waiters() || self.direct_attempts > 0 {
            self.dispatcher.has_new_total = true;
            self.fail_exceeding_total();
            self.wake_dispatcher();
        }
    }

    /// Fails the waiters that want more permits than the total that they would now declare.
    pub(super) fn fail_exceeding_total(&mut self) {
        let Some(total) = self.total_permits else { return };

        let detail = format!("a later call has lowered the total, so at most {total} permits are allowed");
        self.fail_waiters(&Error::invalid(InvalidInput::Permits, detail), &|waiter| {
            waiter.request.total_permits.is_some() && waiter.request.spec.permits > total
        });
    }

    /// The request that the dispatcher makes for `waiter`. One that declares no total still writes none.
    pub(crate) fn request_for<'a>(&self, waiter: &'a LocalWaiter) -> Cow<'a, Request> {
        let mut request = Cow::Borrowed(&waiter.request);
        if request.total_permits.is_some() {
            request.to_mut().total_permits = self.total_permits;
        }
        request
    }
}
