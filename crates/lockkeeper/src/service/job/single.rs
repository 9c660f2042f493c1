//! A single call of a job, which makes one try.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;

use super::JobSpec;
use super::call::JobCall;
use super::returns::CountedTry;
use super::started::{MarkRetries, StartedJob};
use super::tries::Try;
use crate::error::Error;
use crate::service::attempt::WaitTimeout;

impl JobSpec {
    /// Begins a call for the time that is `due`, or else for the current one. Returns `None` if it must skip the work.
    #[inline]
    pub(crate) fn start_once(
        self: Arc<Self>,
        due: Option<SystemTime>,
    ) -> BoxFuture<'static, Result<Option<StartedJob>, Error>> {
        Box::pin(async move {
            let call = match due {
                Some(due) => JobCall::begin(&self, self.schedule.gap_at(due)?)?.dated(),
                None => JobCall::begin(&self, self.schedule.gap_of_call(self.queue.core.wall_time())?)?,
            };
            let call = call.in_scope_of_caller();
            let Some(next) = call.acquire_for_try().await? else {
                return Ok(None);
            };

            let retries = MarkRetries::For(call.longest_outage());
            let counted = CountedTry::of(&call, &next);
            StartedJob::begin(call, next, counted, retries).await.map(Some)
        })
    }
}

impl JobCall {
    /// Acquires the lock for the call's try. Returns `None` if the run of its time is recorded.
    async fn acquire_for_try(&self) -> Result<Option<Try>, Error> {
        let (core, name) = (self.core(), &self.mark.name);
        let wait_timeout = self.request.wait_timeout;
        let whole_call = core.settings.retry_deadline(wait_timeout, core.now());
        let began = whole_call.since;
        let time_allowed = match wait_timeout {
            WaitTimeout::Try => Duration::ZERO,
            WaitTimeout::Within(wait) => wait.min(self.time_left()),
            WaitTimeout::Unlimited => self.time_left(),
        };

        let mut plan = self.plan();
        loop {
            let Some(guard) = self.acquire_through_outages(whole_call).await? else {
                return Ok(None);
            };
            let has_waited = plan.failed() > 0 || self.has_waited(began);
            let next = self.next_try(guard, plan.tally(), whole_call).await;
            let has_seen_failure = plan.note(next.earlier) && has_waited;
            self.check_not_stopped()?;

            let failed = plan.failed();
            if self.job.options.limits_single_calls && plan.is_used_up() {
                return Err(Error::TriesUsedUp {
                    name: name.to_string(),
                    due: self.due(),
                    failed,
                });
            }

            let pause = plan.pause_of_single_call(time_allowed, core.now().since(began));
            if !has_seen_failure || pause.is_zero() {
                return Ok(Some(next));
            }

            drop(next);
            tracing::info!(%name, failed, ?pause, "pausing after a job's failed try");
            core.timeout_at(core.now().plus(pause), core.drain.begins()).await;
        }
    }
}
