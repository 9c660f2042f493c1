//! Counts the tries of a job's scheduled time on the server, so that their number does not depend on the replicas'.
//!
//! A holder of the job's lock raises the count before its work, so a crash counts too. The count has no time in it. A
//! replica that finds it higher than it last saw knows that a try has ended without a mark. It releases the lock, and
//! pauses by its own clock.
//!
//! The count only spaces and limits the tries, and no promise of exclusion rests on it. So a job runs even if the count
//! cannot be read or written.

use std::sync::Arc;
use std::time::Duration;

use super::attempt::{Request, WaitTimeout};
use super::job::{JobCall, class_of_read};
use super::operation::operate_in_class;
use super::traffic::RequestClass;
use super::wait_queue::GuardInner;
use crate::base::schedule::length;
use crate::base::timeouts::RetryDeadline;
use crate::engine::{Action, Freshness, JOB, Operation, Outcome, Target, TryRecord};
use crate::error::Error;

/// The pauses after the first tries. Any further ones are as long as the last.
const PAUSES: [Duration; 4] = [
    Duration::from_secs(10),
    Duration::from_secs(30),
    Duration::from_secs(90),
    Duration::from_secs(270),
];

/// The lock of a job, and the try for which it is held.
pub(crate) struct Try {
    pub(crate) guard: Arc<GuardInner>,
    /// From 1.
    pub(crate) number: u32,
    /// Until when the write of the count is retried. `None` if the try is not counted.
    counting: Option<RetryDeadline>,
}

impl Try {
    /// With `at_most_once`, the mark itself counts the only try.
    pub(crate) const fn only(guard: Arc<GuardInner>) -> Self {
        Self {
            guard,
            number: 1,
            counting: None,
        }
    }
}

impl JobCall {
    /// The pause after the try with this number. All pauses together take at most half of the gap.
    pub(crate) fn pause_after(&self, number: u32) -> Duration {
        let full = |number: u32| PAUSES[(number as usize).clamp(1, PAUSES.len()) - 1];
        let total: Duration = (1..self.tries).map(full).sum();
        let room = length(&self.gap) / 2;
        full(number).mul_f64(room.div_duration_f64(total).min(1.0))
    }

    /// Acquires the lock for the one try of a single call. Returns `None` if the run of its time is recorded.
    ///
    /// A call that has waited for a try which has failed pauses first, so that several callers outlast a short fault.
    pub(crate) async fn acquire_for_try(&self, request: &Request) -> Result<Option<Try>, Error> {
        let core = self.core();
        let whole_call = core.settings.retry_deadline(request.wait_timeout, core.now());
        let began = whole_call.since;

        // The other half of its time is left for the tries of the other callers.
        let wait = match request.wait_timeout {
            WaitTimeout::Try => Duration::ZERO,
            WaitTimeout::Within(wait) => wait,
            WaitTimeout::Unlimited => Duration::MAX,
        };
        let last_pause_ends = began.plus(wait.min(length(&(core.wall_time()..self.gap.end))) / 2);

        let mut paused_after = None;
        loop {
            let Some(guard) = self.acquire_through_outages(request, whole_call).await? else {
                return Ok(None);
            };
            let next = self.next_try(guard, 0, whole_call).await;

            let failed = next.number - 1;
            let has_waited = paused_after.map_or_else(|| self.has_waited(began), |seen| failed > seen);
            let now = core.now();
            if failed == 0 || !has_waited || now >= last_pause_ends {
                return Ok(Some(next));
            }

            drop(next);
            paused_after = Some(failed);
            let end = now.plus(self.pause_after(failed)).min(last_pause_ends);
            tracing::info!(name = %self.mark.name, failed, pause = ?end.since(now), "pausing after a job's failed try");
            core.timeout_at(end, core.drain.begins()).await;
        }
    }

    /// Numbers the try that `guard` allows. The caller knows of `seen` earlier ones, which the store may have lost.
    pub(crate) async fn next_try(&self, guard: Arc<GuardInner>, seen: u32, retry_deadline: RetryDeadline) -> Try {
        let counted = self.read_tries(Freshness::Current, retry_deadline).await;
        Try {
            guard,
            number: counted.unwrap_or(0).max(seen) + 1,
            counting: counted.map(|_| retry_deadline),
        }
    }

    /// How many tries of the call's time have begun. `None` if that is unknown, as when a later time has had one.
    pub(crate) async fn read_tries(&self, freshness: Freshness, retry_deadline: RetryDeadline) -> Option<u32> {
        let class = class_of_read(freshness);
        let read = self
            .on_tries(Action::ReadMark(freshness), class, retry_deadline)
            .await?;
        read.mark()
            .map_or(Some(0), |mark| TryRecord::of_mark(mark).count_for(self.due()))
    }

    /// Records that a try begins.
    pub(crate) async fn count(&self, next: &Try) {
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
            core.tries_warning.call_once(|| {
                tracing::warn!(%name, %error, "cannot count a job's tries on the server; each replica counts its own");
            });
        });
        answer.ok().map(|answer| answer.reply)
    }
}
