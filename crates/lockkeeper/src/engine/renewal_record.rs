//! Remembers why a hold or a session is not being renewed, for the report of its loss.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{Cause, StepError};
use crate::base::clock::Moment;

/// When the first unconfirmed renewal was sent, and the last error since then.
#[derive(Debug)]
pub(crate) struct RenewalRecord(Mutex<Option<(Moment, Option<StepError>)>>);

impl RenewalRecord {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    fn state(&self) -> MutexGuard<'_, Option<(Moment, Option<StepError>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn sending(&self, now: Moment) {
        self.state().get_or_insert((now, None));
    }

    pub(crate) fn confirmed(&self) {
        *self.state() = None;
    }

    /// Records an error. The last tries before a deadline have little time, so their timeouts replace no other error.
    pub(crate) fn failed(&self, error: &StepError) {
        if let Some((_, last)) = &mut *self.state()
            && (last.is_none() || !error.is_inconclusive())
        {
            *last = Some(error.clone());
        }
    }

    /// Why the last renewal is unconfirmed, if it is.
    pub(crate) fn failure(&self, now: Moment) -> Option<StepError> {
        let (since, last) = self.state().clone()?;
        Some(last.unwrap_or_else(|| StepError::possible(Cause::NoReply("answer", now.since(since)))))
    }
}
