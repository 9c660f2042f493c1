//! Counts the tries of a job's scheduled time on the server, so that their number does not depend on the replicas'.
//!
//! A holder of the job's lock raises the count before its work, so a crash counts too. The count has no time in it. A
//! replica that finds more failed tries than it last saw releases the lock, and pauses by its own clock. A try has
//! failed if it has ended without a mark, and was not [returned](super::returns).
//!
//! The count only spaces and limits the tries, and no promise of exclusion rests on it. So a job runs even if the count
//! cannot be read or written.

use std::sync::Arc;

use super::call::{JobCall, class_of_read};
use super::slots::Slot;
use crate::base::name::Name;
use crate::base::timeouts::RetryDeadline;
use crate::engine::{Action, Freshness, JOB, Operation, StepOrigin, Tally, Target, TryRecord};
use crate::error::Error;
use crate::service::operation::{operate_in_class, operate_until};
use crate::service::retry::FailureStreak;
use crate::service::wait_queue::GuardInner;

pub(super) const COUNTING: &str = "counting the tries of";

/// The lock of a job, and the try for which it is held.
pub(super) struct Try {
    pub(super) guard: Arc<GuardInner>,
    /// Only a loop has one, and only if its keeper limits the running jobs.
    pub(super) slot: Option<Slot>,
    /// The tries before this one.
    pub(super) earlier: Tally,
    /// Whether the store counts it.
    pub(super) is_counted: bool,
    /// Until when the write of the count is retried.
    pub(super) retry_deadline: RetryDeadline,
}

impl Try {
    /// From 1.
    pub(super) const fn number(&self) -> u32 {
        self.earlier.begun + 1
    }
}

impl JobCall {
    /// Numbers the try that `guard` allows. The caller has `seen` earlier ones, which the store may have lost.
    pub(super) async fn next_try(&self, guard: Arc<GuardInner>, seen: Tally, retry_deadline: RetryDeadline) -> Try {
        // The lock is held meanwhile, so even a call with a long wait timeout gives the count up soon.
        let retry_deadline = RetryDeadline {
            silence: (retry_deadline.silence).or(Some(self.core().settings.unreachable_after)),
            ..retry_deadline
        };

        // With `at_most_once`, the mark itself counts the only try.
        let stored = if self.job.options.is_at_most_once {
            None
        } else {
            self.read_tries(Freshness::Current, retry_deadline).await
        };
        Try {
            guard,
            slot: None,
            earlier: seen.merged(stored.unwrap_or_default()),
            is_counted: stored.is_some(),
            retry_deadline,
        }
    }

    /// The tries of the call's time. `None` if they are unknown, as when a later time has had one.
    pub(super) async fn read_tries(&self, freshness: Freshness, retry_deadline: RetryDeadline) -> Option<Tally> {
        let name = &self.mark.name;
        let begun = self.read_record(name.of_tries(), freshness, retry_deadline).await?;
        if begun == 0 {
            return Some(Tally::default());
        }

        let returned = self.read_record(name.of_returns(), freshness, retry_deadline).await;
        Some(Tally::new(begun, returned.unwrap_or(0)))
    }

    async fn read_record(&self, record: Name, freshness: Freshness, retry_deadline: RetryDeadline) -> Option<u32> {
        let core = self.core();
        let read = self.step_on(record, Action::ReadMark(freshness));
        let retry_deadline = RetryDeadline {
            since: core.now(),
            ..retry_deadline
        };

        let result = tokio::select! {
            biased;
            () = self.stops() => return None,
            result = operate_in_class(core, class_of_read(freshness), read, retry_deadline) => result,
        };
        match result.map(|answer| answer.reply.mark()) {
            Ok(Some(mark)) => TryRecord::of_mark(mark).count_for(self.due()),
            Ok(None) => Some(0),
            Err(failures) => {
                self.warn_of_uncounted_tries(&failures.error.into_error(COUNTING, &self.mark));
                None
            }
        }
    }

    /// Raises a record to `count` for the call's time. The caller must have a slot for the request.
    pub(super) async fn raise_record(
        &self,
        record: Name,
        count: u32,
        retry_deadline: RetryDeadline,
    ) -> Result<(), FailureStreak> {
        let core = self.core();
        let mark = TryRecord::new(self.due(), count).to_mark();
        let raise = self.step_on(record, self.clone().dated().raising_to(mark));
        let retry_deadline = RetryDeadline {
            since: core.now(),
            ..retry_deadline
        };

        operate_until(core, StepOrigin::Background, raise, retry_deadline).await?;
        Ok(())
    }

    pub(super) fn warn_of_uncounted_tries(&self, error: &Error) {
        let name = &self.mark.name;
        self.core().jobs.tries_warning.call_once(|| {
            tracing::warn!(%name, %error, "cannot count a job's tries on the server; each replica counts its own");
        });
    }

    fn step_on(&self, record: Name, action: Action) -> Operation {
        let core = self.core();
        Operation::new(&core.adapted(Target::new(&JOB, record)), action, &core.owners.next())
    }
}
