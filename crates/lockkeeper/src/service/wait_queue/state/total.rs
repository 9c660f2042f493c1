//! Makes sure that the server ends up with the latest total that a caller has declared for a semaphore.
//!
//! Each attempt of a caller that declares a total sends the latest one. That is not enough if the head declares none,
//! if the caller has left, or if an older request arrives late. The dispatcher then sends a *declaration*: an operation
//! that only stores the total, and so leaves the head's entry and place alone.

use std::time::Duration;

use super::QueueState;
use crate::base::clock::Moment;
use crate::error::{Error, InvalidInput};
use crate::service::Settings;
use crate::service::attempt::{Attempt, Request};
use crate::service::retry::FailureStreak;

/// How soon an unchanged total is declared again for the waiters behind a head without one. Another client may have
/// changed it meanwhile.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

impl QueueState {
    /// Notes the total of a caller that has just arrived.
    pub(super) fn note_total(&mut self, request: &Request) {
        let Some(total) = request.total_permits else { return };
        if self.target.latest_total.set(total) && self.has_waiters() {
            self.fail_waiters(&lowered_to(total), &|waiter| exceeds(&waiter.request, total));
            self.schedule_declaration();
        }
    }

    /// Declares the total for a caller that has just been queued, unless the head's attempts do that.
    pub(super) fn note_queued_total(&mut self, request: &Request, now: Moment) {
        if request.total_permits.is_some() && self.may_declare_for_others(now) {
            self.schedule_declaration();
        }
    }

    /// Declares the total before an attempt of a head that has none, if a waiter behind it has one.
    pub(super) fn declare_for_others(&mut self, now: Moment) {
        if self.may_declare_for_others(now) && self.has_waiter_with_total() {
            self.schedule_declaration();
        }
    }

    /// Declares the total again after the server has lost it, if a waiter has one.
    pub(super) fn note_missing_total(&mut self) {
        if self.has_waiter_with_total() {
            self.schedule_declaration();
        }
    }

    fn may_declare_for_others(&self, now: Moment) -> bool {
        let is_recent = |declared| now.since(declared) < REPEAT_AFTER;
        self.waiters
            .front()
            .is_some_and(|head| head.request.total_permits.is_none())
            && !self.dispatcher.declared_at.is_some_and(is_recent)
    }

    fn has_waiter_with_total(&self) -> bool {
        let mut waiters = self.waiters.iter();
        self.target.latest_total.get().is_some() && waiters.any(|waiter| waiter.request.total_permits.is_some())
    }

    /// Notes that the requests of `attempt` have run. They may have stored an old total over the latest one.
    pub(crate) fn note_attempt_over(&mut self, attempt: &Attempt) {
        if attempt.take_old_total() {
            self.schedule_declaration();
        }
    }

    /// Notes that no request of `attempt` can run any more.
    pub(crate) fn note_revoked(&mut self, attempt: &Attempt) {
        if attempt.take_old_total() || attempt.may_bring_old_total() {
            self.schedule_declaration();
        }
    }

    const fn schedule_declaration(&mut self) {
        if !self.is_dismissed {
            self.dispatcher.is_declaration_due = true;
            self.start_or_wake_dispatcher();
        }
    }

    /// The total to declare, if a declaration is due.
    pub(crate) fn begin_declaration(&mut self, now: Moment) -> Option<u32> {
        if !std::mem::take(&mut self.dispatcher.is_declaration_due) {
            return None;
        }
        self.dispatcher.asks_since = Some(now);
        self.dispatcher.declared_at = Some(now);
        self.target.latest_total.get()
    }

    /// Handles the outcome of the declaration of `total`. One that has failed is repeated only while somebody waits.
    pub(crate) fn declaration_ended(
        &mut self,
        total: u32,
        outcome: Result<(), FailureStreak>,
        settings: &Settings,
        now: Moment,
    ) {
        if self.target.latest_total.get() != Some(total) {
            self.schedule_declaration();
        }

        let Err(failures) = outcome else { return };
        self.dispatcher.asks_since = None;
        if !failures.error.is_transient() {
            let error = failures.error.into_error("acquiring", &self.target);
            return self.fail_waiters(&error, &|waiter| waiter.request.total_permits.is_some());
        }

        self.back_off(failures, settings, now);
        if self.has_waiters() {
            self.schedule_declaration();
        }
    }

    /// Rejects a caller that wants more permits than a later call has left.
    pub(super) fn check_total(&self, request: &Request) -> Result<(), Error> {
        match self.target.latest_total.get() {
            Some(total) if exceeds(request, total) => Err(lowered_to(total)),
            _ => Ok(()),
        }
    }

    /// The request of a caller that starts over. It is no later call, so it must not bring its old total back.
    pub(crate) fn request_again(&self, request: &Request) -> Result<Request, Error> {
        self.check_total(request)?;
        Ok(Request {
            total_permits: request.total_permits.and(self.target.latest_total.get()),
            ..request.clone()
        })
    }
}

const fn exceeds(request: &Request, total: u32) -> bool {
    request.total_permits.is_some() && request.spec.permits > total
}

fn lowered_to(total: u32) -> Error {
    let detail = format!("a later call has lowered the total, so at most {total} permits are allowed");
    Error::invalid(InvalidInput::Permits, detail)
}
