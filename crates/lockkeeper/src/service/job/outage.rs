//! How long the call of a job retries an outage.
//!
//! An ordinary call gives up after `unreachable_after`, and its caller can try again. But a job that gives up has lost
//! its run on every replica, or repeats one. So it makes several such *rounds*.

use std::time::Duration;

use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::base::timeouts::{Backoff, RetryDeadline};
use crate::error::{Error, Refusal};
use crate::service::Core;

/// The longest outage that a single call retries by default. A default failover under Sentinel takes 35 seconds.
pub(super) const LONGEST_OUTAGE: Duration = Duration::from_mins(5);

/// Is told of an outage that has outlasted a round.
pub(crate) type OutageReport = fn(&Error);

/// The rounds of one call that have failed in a row.
pub(super) struct Outage<'a> {
    core: &'a Core,
    name: &'a Name,
    report: Option<OutageReport>,
    /// When the outage began, or `None` before the first failed round.
    since: Option<Moment>,
    is_reported: bool,
    backoff: Backoff,
}

impl<'a> Outage<'a> {
    pub(super) const fn new(core: &'a Core, name: &'a Name, report: Option<OutageReport>) -> Self {
        Self {
            core,
            name,
            report,
            since: None,
            is_reported: false,
            backoff: Backoff::new(),
        }
    }

    /// Notes that the server has worked again, so that a later error belongs to a new outage.
    pub(super) fn end(&mut self) {
        *self = Self::new(self.core, self.name, self.report);
    }

    /// Notes that a round which began at `began` has ended after failing for `failing_for`. Returns when the outage
    /// began. The round may have waited for a busy lock before.
    pub(super) fn note_failure(&mut self, began: Moment, failing_for: Duration) -> Moment {
        let waited = self.core.now().since(began);
        *self.since.get_or_insert(began.plus(waited.saturating_sub(failing_for)))
    }

    /// The retry deadline of a round that begins now. It is cut short so that it does not outlast `end`.
    pub(super) fn round(&self, end: Moment) -> RetryDeadline {
        let now = self.core.now();
        RetryDeadline::for_silence(self.core.settings.unreachable_after.min(end.since(now)), now)
    }

    /// Pauses before the next round. Returns the error instead if it is no outage, or if `end` is reached.
    pub(super) async fn outlast(&mut self, error: Error, end: Moment) -> Result<(), Error> {
        let core = self.core;
        let now = core.now();
        if !is_outage(&error) || now >= end {
            return Err(error);
        }

        let has_lasted = self
            .since
            .is_some_and(|since| now.since(since) >= core.settings.unreachable_after);
        if has_lasted && !std::mem::replace(&mut self.is_reported, true) {
            tracing::warn!(name = %self.name, %error, "a job is retrying through an outage");
            self.report.inspect(|report| report(&error));
        }

        core.sleep_until(now.plus(self.backoff.next()).min(end)).await;
        if core.now() < end { Ok(()) } else { Err(error) }
    }
}

fn is_outage(error: &Error) -> bool {
    let has_waited_in_vain = error.is_busy() || matches!(error, Error::TimedOut { .. });
    is_full(error) || (error.is_retryable() && !has_waited_in_vain)
}

pub(super) const fn is_full(error: &Error) -> bool {
    matches!(
        error,
        Error::Refused {
            refusal: Refusal::OutOfMemory,
            ..
        }
    )
}
