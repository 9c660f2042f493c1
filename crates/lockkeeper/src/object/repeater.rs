//! The state of the loop of a scheduled job, and its steps before and after the work.
//!
//! At any moment, only the latest scheduled time counts. The loop either still owes that time a run, or waits for the
//! next one. So there is no queue of missed times.

use std::fmt::Display;
use std::mem::DropGuard;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, abortable};

use super::job::Job;
use super::retries::Retries;
use super::started_job::{MarkRetries, StartedJob};
use super::work::{WorkEnd, WorkHold};
use crate::base::clock::Moment;
use crate::base::schedule::length;
use crate::base::timeouts::RetryDeadline;
use crate::engine::{Freshness, TryRecord};
use crate::error::{Error, LossReason, in_utc};
use crate::service::Core;
use crate::service::attempt::{Request, WaitTimeout};
use crate::service::job::JobCall;
use crate::service::job_tries::Try;
use crate::service::meters::{JobMeters, RunResult};
use crate::service::wait_queue::{GuardInner, WaitQueue};

/// The least time between the extra tries of loops that start. Work that ends its process starts a loop each time.
const EXTRA_TRY_PAUSE: Duration = Duration::from_mins(5);

/// The longest sleep between two readings of the wall clock. Timers do not follow its steps.
const WALL_CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How often a replica reads a mark that is missing, to keep its gauge true.
const MARK_POLL_INTERVAL: Duration = Duration::from_mins(1);

/// What the log says of a missed time if no error is known.
const UNKNOWN_OBSTACLE: &str = "the run could not start before the next was due; check that the server is available";

/// What this replica still has to do about the latest scheduled time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// The time had passed when the loop began, so only the store can say whether it needs a run.
    FindOut,
    Run,
    /// The time has no mark, and this replica will not run it. Another replica or an operator still may.
    WatchMark,
    Nothing,
}

/// What this replica knows about the tries of the latest scheduled time.
#[derive(Default)]
struct Tries {
    /// How many have failed.
    failed: u32,
    /// How many more than the job's own number are allowed: for a loop that starts, or for tries that never did.
    extra: u32,
    pause_ends: Moment,
}

/// The part of [`Job::repeat`] that does not depend on the type of the work.
pub(super) struct Repeater<'a> {
    job: &'a Job,
    pub(super) queue: &'a Arc<WaitQueue>,
    pub(super) request: Request,
    retries: Retries<'a>,
    meters: JobMeters,
    /// The call for the latest scheduled time.
    call: JobCall,
    duty: Duty,
    tries: Tries,
    /// The latest time that this loop must not start again, whatever the store and the wall clock say later.
    finished: Option<SystemTime>,
    /// Why the latest attempt for that time has failed.
    last_error: Option<Error>,
    may_have_start_mark: bool,
}

impl<'a> Repeater<'a> {
    pub(super) fn new(job: &'a Job) -> Result<Self, Error> {
        let queue = job.queue.get()?;
        Ok(Self {
            job,
            queue,
            request: job.options.request(WaitTimeout::Unlimited)?,
            retries: Retries::new(queue),
            meters: JobMeters::new(&queue.target.name),
            call: latest_call(job)?,
            duty: Duty::FindOut,
            tries: Tries::default(),
            finished: None,
            last_error: None,
            may_have_start_mark: true,
        })
    }

    /// Waits until this replica holds the lock, and must run the work. An error ends the loop.
    #[inline]
    pub(super) fn next_try(&mut self) -> BoxFuture<'_, Result<Try, Error>> {
        Box::pin(async move {
            let queue = self.queue;
            let core = &self.queue.core;
            loop {
                core.drain.check_not_begun()?;

                // The queue knows what keeps the attempt waiting only until that attempt is dropped.
                let began = core.clock_now();
                let gap_ends = wall_clock_leaves(core, self.call.gap.clone()).map(|()| queue.deadline_error(began));
                let step = tokio::select! {
                    biased;
                    () = core.closes().then(|()| core.linger_if_closing()) => return Err(Error::Closed),
                    obstacle = gap_ends => self.follow_clock(&obstacle).map(|()| None),
                    step = self.attempt_duty() => step,
                };

                match step {
                    Ok(Some(next)) => return Ok(next),
                    Ok(None) => {}
                    Err(error) => self.retry_after(error).await?,
                }
            }
        })
    }

    /// Begins the run of a try. Returns `None` if the loop must acquire again.
    #[inline]
    pub(super) fn begin_run(&mut self, next: Try) -> BoxFuture<'_, Result<Option<StartedJob>, Error>> {
        Box::pin(async move {
            let (number, recording) = (next.number, self.job.recording(MarkRetries::UntilNextTime));
            match StartedJob::begin(self.call.clone(), next, recording).await {
                Ok(started) => {
                    if self.job.is_at_most_once {
                        self.note_mark(self.call.due());
                    }
                    self.finish_duty();
                    Ok(Some(started))
                }
                Err(error) => {
                    // The store may have counted this try, although its work has not started.
                    self.tries.failed = number;
                    self.tries.extra += 1;
                    self.retry_after(error).await.map(|()| None)
                }
            }
        })
    }

    fn finish_duty(&mut self) {
        self.retries.served();
        self.duty = Duty::Nothing;
    }

    /// Notes that the latest time, or a later one, is recorded.
    fn note_mark(&self, mark: SystemTime) {
        self.meters.set_mark(mark);
        self.meters.set_failed_tries(0);
    }

    async fn retry_after(&mut self, error: Error) -> Result<(), Error> {
        self.last_error = Some(error.clone());
        self.retries.retry_after(error).await
    }

    /// Moves on to the scheduled time that is now the latest. `obstacle` is why the previous one has not run here.
    fn follow_clock(&mut self, obstacle: &Error) -> Result<(), Error> {
        let call = latest_call(self.job)?;

        let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
        match self.duty {
            Duty::Run if self.tries.failed > 0 && self.last_error.is_none() => self.give_up(),
            Duty::Run if obstacle.is_busy() => {
                tracing::info!(%name, %due, "giving up a scheduled time, because the job's lock is still held");
            }
            Duty::Run => {
                let error: &dyn Display = match (&self.last_error, obstacle) {
                    (Some(error), _) => error,
                    // The queue has seen no failure, but it does not see every request, such as a read of the mark.
                    (None, Error::TimedOut { .. }) => &UNKNOWN_OBSTACLE,
                    (None, error) => error,
                };
                tracing::warn!(%name, %due, %error, "missed a scheduled time");
            }
            Duty::FindOut if self.retries.is_failing() => {
                tracing::warn!(%name, %due, "may have missed a scheduled time, because the mark could not be read");
            }
            Duty::FindOut | Duty::WatchMark | Duty::Nothing => {}
        }

        let is_new = call.due() > self.call.due() && Some(call.due()) != self.finished;
        self.duty = if is_new { Duty::Run } else { Duty::Nothing };
        self.tries = Tries::default();
        self.meters.set_failed_tries(0);
        self.call = call;
        self.last_error = None;
        Ok(())
    }

    /// Makes one attempt at the current duty. Without a duty, it waits until the keeper begins to close.
    async fn attempt_duty(&mut self) -> Result<Option<Try>, Error> {
        match self.duty {
            Duty::Nothing => {
                self.queue.core.drain.begins().await;
                Err(Error::Closed)
            }
            Duty::FindOut => {
                self.duty = self.duty_at_start().await?;
                Ok(None)
            }
            Duty::WatchMark => {
                self.pause_until(self.queue.core.clock_now().plus(MARK_POLL_INTERVAL))
                    .await?;
                let found = self.call.inspect().await;
                if found.is_ok_and(|found| found.mark == Some(self.call.due())) {
                    self.note_mark(self.call.due());
                    self.duty = Duty::Nothing;
                }
                Ok(None)
            }
            Duty::Run => {
                self.pause_until(self.tries.pause_ends).await?;
                let request = self.job.request_of(&self.call, self.request.clone());
                let mark = match self.call.acquire(&request).await {
                    Ok(Some(guard)) => return Ok(self.try_under(guard).await),
                    Ok(None) => self.call.due(),
                    Err(Error::Superseded { mark, .. }) => mark,
                    Err(error) => return Err(error),
                };

                self.note_mark(mark);
                self.finish_duty();
                Ok(None)
            }
        }
    }

    async fn pause_until(&self, end: Moment) -> Result<(), Error> {
        let core = &self.queue.core;
        core.timeout_at(end, core.drain.begins()).await;
        core.drain.check_not_begun()
    }

    fn retry_deadline(&self) -> RetryDeadline {
        let core = &self.queue.core;
        core.settings.retry_deadline(WaitTimeout::Unlimited, core.now())
    }

    /// Returns the next try, unless another replica has made one since this one last looked.
    async fn try_under(&mut self, guard: Arc<GuardInner>) -> Option<Try> {
        if self.job.is_at_most_once {
            return Some(Try::only(guard));
        }

        let next = self
            .call
            .next_try(guard, self.tries.failed, self.retry_deadline())
            .await;
        let failed = next.number - 1;
        if failed == self.tries.failed {
            return Some(next);
        }
        self.retries.served();
        self.plan_after(failed, self.call.pause_after(failed));
        None
    }

    /// Plans the next try after so many have `failed`, or gives the time up.
    fn plan_after(&mut self, failed: u32, pause: Duration) {
        self.meters.set_failed_tries(failed);
        self.tries.failed = failed;
        self.tries.pause_ends = self.queue.core.clock_now().plus(pause);
        self.duty = Duty::Run;
        if failed >= self.call.tries + self.tries.extra {
            self.give_up();
        }
    }

    fn give_up(&mut self) {
        let (name, due, tries) = (&self.queue.target.name, in_utc(self.call.due()), self.tries.failed);
        tracing::error!(%name, %due, tries, "giving up a scheduled time, because its tries have failed");
        self.duty = Duty::WatchMark;
    }

    /// Allows one more try if all are used up, because a restart is how an operator repairs a job.
    async fn allow_extra_try(&mut self) {
        let begun = self.call.read_tries(Freshness::MayLag, self.retry_deadline()).await;
        let Some(begun) = begun.filter(|begun| (self.call.tries..TryRecord::MAX_COUNT).contains(begun)) else {
            return;
        };

        let has_had_extra = begun > self.call.tries;
        let pause = if has_had_extra { EXTRA_TRY_PAUSE } else { Duration::ZERO };
        let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
        tracing::info!(%name, %due, ?pause, "a loop that starts adds one try of a job");
        self.tries.extra = begun + 1 - self.call.tries;
        self.plan_after(begun, pause);
    }

    async fn duty_at_start(&mut self) -> Result<Duty, Error> {
        let found = self.call.inspect().await?;
        if let Some(mark) = found.mark {
            self.meters.set_mark(mark);
        }

        let schedule = self.job.schedule()?;
        let own_mark = found.mark.filter(|mark| schedule.includes(*mark));
        self.may_have_start_mark = own_mark.is_none();

        let is_owed = match found.mark {
            Some(_) if own_mark.is_some() => true,
            None if found.is_held() => true,
            mark => self.was_deployed_in_time(mark).await?,
        };
        let duty = match found.mark {
            Some(mark) if mark >= self.call.due() => Duty::Nothing,
            _ if is_owed => Duty::Run,
            _ => Duty::WatchMark,
        };
        if duty == Duty::Run && !self.job.is_at_most_once {
            self.allow_extra_try().await;
        }

        self.retries.served();
        if let Err(error @ Error::MarkInFuture { .. }) = self.call.is_recorded_by(found.mark) {
            self.retries.log(&error);
        }
        Ok(duty)
    }

    /// Asks the start mark. The job works without one, so only a transient error is returned.
    async fn was_deployed_in_time(&self, mark: Option<SystemTime>) -> Result<bool, Error> {
        match self.call.was_deployed_in_time(self.job.schedule()?, mark).await {
            Err(error @ (Error::Refused { .. } | Error::WrongKind { .. })) if !error.is_retryable() => {
                let name = &self.queue.target.name;
                tracing::warn!(%name, %error, "cannot record a new job, so an interrupted first run may be missed");
                Ok(false)
            }
            result => result,
        }
    }

    /// Warns when the next scheduled time arrives, unless the returned value is dropped first.
    ///
    /// The timer runs on the keeper's thread, because hung work may block its own.
    pub(super) fn warn_at_end_of_gap(&self) -> DropGuard<(), impl FnOnce(()) + use<>> {
        let queue = Arc::clone(self.queue);
        let core = &self.queue.core;
        let due = self.call.due();
        let end = core.clock_now().plus(length(&(core.wall_time()..self.call.gap.end)));

        let (warning, timer) = abortable(async move {
            queue.core.sleep_until(end).await;
            let (name, due) = (&queue.target.name, in_utc(due));
            tracing::warn!(%name, %due, "a job is still running at its next scheduled time");
        });
        core.executor.spawn(warning.map(drop));
        DropGuard::new((), move |()| timer.abort())
    }

    /// Records and releases a run, and plans the next try if it has not succeeded.
    #[inline]
    pub(super) fn finish(
        &mut self,
        started: StartedJob,
        result: Option<Result<(), String>>,
        end: WorkEnd,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (number, hold) = (started.try_number, Arc::clone(&started.holds().hold));
            // Work that has returned too late to count has still done all that this replica can.
            if self.job.is_at_most_once || result == Some(Ok(())) {
                self.finished = Some(self.call.due());
            }

            let mut outcome = match (result, &end) {
                (Some(Err(error)), _) => self.failed(number, &error),
                (None, WorkEnd::Lost(error)) if !self.is_time_used_up(error) => RunResult::Interrupted,
                (_, WorkEnd::Lost(error)) => self.failed(number, error),
                _ => RunResult::Succeeded,
            };

            // The write has logged its own failure.
            if let Err(Error::Unrecorded { .. }) = started.finish(end).await {
                outcome = RunResult::Unrecorded;
            }
            self.meters.count(outcome);

            match outcome {
                RunResult::Succeeded => {
                    let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
                    tracing::info!(%name, %due, "a run of a job has succeeded");
                    self.note_mark(self.call.due());
                }
                _ if self.finished == Some(self.call.due()) => self.duty = Duty::WatchMark,
                _ => {
                    self.queue.wait_for_wind_down(&hold).await;
                    // The cause may be local, so the other replicas' pauses end first.
                    self.plan_after(number, self.call.pause_after(number).mul_f64(1.1));
                }
            }

            // If the start mark stayed and the mark were lost, a loop that starts would repeat this run.
            if self.may_have_start_mark && (matches!(outcome, RunResult::Succeeded) || self.job.is_at_most_once) {
                self.may_have_start_mark = self.call.clear_start_mark().await.is_err();
            }
        })
    }

    /// Whether the lock was lost because the work took too long.
    fn is_time_used_up(&self, lost: &Error) -> bool {
        let Error::Lost { reason, .. } = lost else { return false };
        let is_fixed = !self.request.spec.terms.lease.is_renewed();
        *reason == LossReason::MaxHoldReached || (*reason == LossReason::DeadlinePassed && is_fixed)
    }

    /// Logs why a run has failed.
    fn failed(&self, try_number: u32, error: &dyn Display) -> RunResult {
        let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
        tracing::error!(%name, %due, try_number, %error, "a run of a job has failed");
        RunResult::Failed
    }
}

/// The loop reads the wall clock itself, so this needs no allowance for an early timer.
fn latest_call(job: &Job) -> Result<JobCall, Error> {
    let now = job.queue.get()?.core.wall_time();
    job.call_for(job.schedule()?.gap_at(now)?)
}

/// Waits until the wall clock is outside `gap`, at either end.
async fn wall_clock_leaves(core: &Core, gap: Range<SystemTime>) {
    loop {
        let now = core.wall_time();
        if !gap.contains(&now) {
            return;
        }

        let pause = length(&(now..gap.end)).min(WALL_CLOCK_CHECK_INTERVAL);
        core.sleep_until(core.clock_now().plus(pause)).await;
    }
}
