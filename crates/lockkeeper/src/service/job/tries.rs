//! Counts the tries of a job's scheduled time on the server, so that their number does not depend on the replicas'.
//!
//! A holder of the job's lock raises the count before its work, so a crash counts too. The count has no time in it. A
//! replica that finds it higher than it last saw knows that a try has ended without a mark. It releases the lock, and
//! pauses by its own clock.
//!
//! The count only spaces and limits the tries, and no promise of exclusion rests on it. So a job runs even if the count
//! cannot be read or written.

use std::sync::Arc;

use super::call::{JobCall, class_of_read};
use super::slots::Slot;
use crate::base::timeouts::RetryDeadline;
use crate::engine::{Action, Freshness, JOB, Operation, Outcome, Target, TryRecord};
use crate::service::operation::operate_in_class;
use crate::service::traffic::RequestClass;
use crate::service::wait_queue::GuardInner;

/// The lock of a job, and the try for which it is held.
pub(super) struct Try {
    pub(super) guard: Arc<GuardInner>,
    /// Only a loop has one, and only if its keeper limits the running jobs.
    pub(super) slot: Option<Slot>,
    /// From 1.
    pub(super) number: u32,
    /// Until when the write of the count is retried. `None` if the try is not counted.
    counting: Option<RetryDeadline>,
}

impl JobCall {
    /// Numbers the try that `guard` allows. The caller knows of `seen` earlier ones, which the store may have lost.
    pub(super) async fn next_try(&self, guard: Arc<GuardInner>, seen: u32, retry_deadline: RetryDeadline) -> Try {
        // With `at_most_once`, the mark itself counts the only try.
        let counted = if self.job.options.is_at_most_once {
            None
        } else {
            self.read_tries(Freshness::Current, retry_deadline).await
        };
        Try {
            guard,
            slot: None,
            number: counted.unwrap_or(0).max(seen) + 1,
            counting: counted.map(|_| retry_deadline),
        }
    }

    /// How many tries of the call's time have begun. `None` if that is unknown, as when a later time has had one.
    pub(super) async fn read_tries(&self, freshness: Freshness, retry_deadline: RetryDeadline) -> Option<u32> {
        let class = class_of_read(freshness);
        let read = self
            .on_tries(Action::ReadMark(freshness), class, retry_deadline)
            .await?;
        read.mark()
            .map_or(Some(0), |mark| TryRecord::of_mark(mark).count_for(self.due()))
    }

    /// Records that a try begins.
    pub(super) async fn count(&self, next: &Try) {
        if let Some(retry_deadline) = next.counting {
            let mark = TryRecord::new(self.due(), next.number).to_mark();
            let raise = self.clone().dated().raising_to(mark);
            self.on_tries(raise, RequestClass::StartedJob, retry_deadline).await;
        }
    }

    async fn on_tries(&self, action: Action, class: RequestClass, retry_deadline: RetryDeadline) -> Option<Outcome> {
        let (core, name) = (self.core(), &self.mark.name);
        let record = core.adapted(Target::new(&JOB, name.of_tries()));
        let step = Operation::new(&record, action, &core.owners.next());
        let retry_deadline = RetryDeadline {
            since: core.now(),
            // The lock is held meanwhile, so even a call with a long wait timeout gives the count up soon.
            silence: retry_deadline.silence.or(Some(core.settings.unreachable_after)),
            ..retry_deadline
        };

        let result = tokio::select! {
            biased;
            () = core.closes() => return None,
            result = operate_in_class(core, class, step, retry_deadline) => result,
        };
        let answer = result.map_err(|failures| {
            let error = failures.error.into_error("counting the tries of", &self.mark);
            core.jobs.tries_warning.call_once(|| {
                tracing::warn!(%name, %error, "cannot count a job's tries on the server; each replica counts its own");
            });
        });
        answer.ok().map(|answer| answer.reply)
    }
}
