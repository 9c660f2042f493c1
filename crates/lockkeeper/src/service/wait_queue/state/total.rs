//! Lets the latest total that a caller has declared for a semaphore replace those of the queued callers.
//!
//! Each attempt writes its total. A queue of callers with an old one would undo a change for as long as it lasts.

use super::QueueState;
use crate::error::{Error, InvalidInput};
use crate::service::attempt::Request;

impl QueueState {
    /// Notes the total of a caller that has just arrived.
    pub(super) fn note_total(&mut self, request: &Request) {
        if !self.has_other_total(request) {
            return;
        }

        self.total_permits = request.total_permits;
        if self.has_waiters() || self.direct_attempts > 0 {
            self.dispatcher.must_declare_total = true;
            self.fail_exceeding_total();
            self.wake_dispatcher();
        }
    }

    /// Notes that a direct attempt has ended in any way. It may have stored an old total.
    pub(crate) fn note_sent_total(&mut self, request: &Request) {
        if self.has_other_total(request) && (self.has_waiters() || self.direct_attempts > 0) {
            self.dispatcher.must_declare_total = true;
            self.wake_dispatcher();
        }
    }

    /// Whether `request` declares another total than the one that the queue has noted last.
    pub(super) fn has_other_total(&self, request: &Request) -> bool {
        request.total_permits.is_some_and(|own| self.total_permits != Some(own))
    }

    /// Fails the waiters that want more permits than the total that they would now declare.
    pub(super) fn fail_exceeding_total(&mut self) {
        let Some(total) = self.total_permits else { return };
        self.fail_waiters(&lowered_to(total), &|waiter| exceeds(&waiter.request, total));
    }

    /// `request` with the latest total. One that declares no total still writes none.
    pub(crate) fn with_latest_total(&self, request: &Request) -> Request {
        Request {
            total_permits: request.total_permits.and(self.total_permits),
            ..request.clone()
        }
    }

    /// The request of a caller that starts over. It is no later call, so it must not bring its old total back.
    pub(crate) fn request_again(&self, request: &Request) -> Result<Request, Error> {
        match self.total_permits {
            Some(total) if exceeds(request, total) => Err(lowered_to(total)),
            _ => Ok(self.with_latest_total(request)),
        }
    }
}

const fn exceeds(request: &Request, total: u32) -> bool {
    request.total_permits.is_some() && request.spec.permits > total
}

fn lowered_to(total: u32) -> Error {
    let detail = format!("a later call has lowered the total, so at most {total} permits are allowed");
    Error::invalid(InvalidInput::Permits, detail)
}
