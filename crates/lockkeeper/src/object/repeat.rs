//! The loop of a scheduled job, which makes one call at each scheduled time.
//!
//! At any moment, only the latest scheduled time counts. The loop either still owes that time a run, or waits for the
//! next one. It keeps no other state, so there is no queue of missed times.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::hold_handle::HoldHandle;
use super::job::{Job, StartedJob};
use super::retries::{Retries, loop_result};
use super::work::{WorkEnd, WorkHold, until_lost};
use crate::base::schedule::length;
use crate::error::{Error, LossReason, in_utc};
use crate::service::attempt::{Request, WaitTimeout};
use crate::service::job::JobCall;
use crate::service::wait_queue::WaitQueue;
use crate::service::{Core, OnDrop};

/// The longest sleep between two readings of the wall clock. Timers do not follow its steps.
const WALL_CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// One run of a job, which [`Job::repeat`] passes to the work.
#[derive(Clone, Debug)]
pub struct JobRun {
    due: SystemTime,
    hold: HoldHandle,
}

impl JobRun {
    /// The scheduled time of this run. It is the same on every replica, however late the run starts.
    #[must_use]
    pub const fn due(&self) -> SystemTime {
        self.due
    }

    /// The view of the job's lock, with its fencing token.
    #[must_use]
    pub const fn hold(&self) -> &HoldHandle {
        &self.hold
    }
}

impl Job {
    /// Calls the job at each scheduled time, as [`run`](Self::run) does, until the keeper is closed.
    ///
    /// - **At its start**, it catches up on the latest time if that run is unfinished: the mark is an older time of
    ///   this schedule, or there is no mark and the lock is held. Otherwise it waits for the next time, so that a new
    ///   schedule does not run at deployment. Until a first run has succeeded, one that is interrupted while no other
    ///   replica is up can therefore be missed.
    /// - **It keeps trying a time** through outages and lost locks, until the next time arrives. That never cancels
    ///   running work. Afterwards only the latest time counts.
    /// - **This replica does not retry work** that has returned, or has used up [`max_hold`](Self::max_hold) or a fixed
    ///   lease. It logs the failure with `tracing`, and another replica takes its turn.
    ///
    /// It follows a step of the wall clock within a minute. [`due`](Self::due) and [`max_wait`](Self::max_wait) do not
    /// apply. [Closing](crate::Keeper::close) the keeper cancels the work, and the call returns `Ok(())`.
    ///
    /// # Errors
    /// A mistake in the set-up, such as an invalid schedule or a missing permission, but only until the loop has
    /// first read the job's state. A permission that only a run needs is therefore logged, and not returned.
    ///
    /// Every other error is logged, once for each cause, and retried within a second. The work's own errors never end
    /// the loop.
    ///
    /// # Panics
    /// If the work panics, the lock is released and the panic continues in the caller.
    ///
    /// # Cancelling
    /// Unfinished work is dropped, its views report [`LossReason::Resigned`], and another replica runs the job. The
    /// mark of work that has succeeded is written in the background.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// use std::time::Duration;
    ///
    /// let keeper = lockkeeper::Keeper::embedded();
    /// # let closing = keeper.clone();
    /// # tokio::spawn(async move { tokio::time::sleep(Duration::from_secs(7200)).await; closing.close().await });
    /// keeper.job("lock:reminders").once_per(Duration::from_secs(3600)).repeat(async |run| {
    ///     println!("sending the reminders of {:?}", run.due());
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    pub async fn repeat<E>(self, mut work: impl AsyncFnMut(JobRun) -> Result<(), E>) -> Result<(), E>
    where
        E: From<Error> + Display,
    {
        let mut repeater = match Repeater::new(&self) {
            Ok(repeater) => repeater,
            Err(error) => return loop_result(error),
        };
        loop {
            let started = match repeater.next_run().await {
                Ok(started) => started,
                Err(error) => return loop_result(error),
            };
            let run = JobRun {
                due: repeater.call.due(),
                hold: started.handle(),
            };
            let working = async { work(run).await.map_err(|error| format!("{error:#}")) };
            // Tasks that the work has started must also learn of its end if this future is dropped.
            let if_cancelled = OnDrop::new(|| started.holds().mark_resigned());
            let (result, end) = until_lost(started.holds(), || working).await;
            if_cancelled.disarm();
            repeater.finish(started, result, end).await;
        }
    }
}

/// What this replica still has to do about the latest scheduled time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// The time had passed when the loop began, so only the store can say whether it needs a run.
    FindOut,
    Run,
    Nothing,
}

/// The part of [`Job::repeat`] that does not depend on the type of the work.
struct Repeater<'a> {
    job: &'a Job,
    queue: &'a Arc<WaitQueue>,
    request: Request,
    retries: Retries<'a>,
    /// The call for the latest scheduled time.
    call: JobCall,
    duty: Duty,
}

impl<'a> Repeater<'a> {
    fn new(job: &'a Job) -> Result<Self, Error> {
        let queue = job.queue.get()?;
        Ok(Self {
            job,
            queue,
            request: job.options.request(WaitTimeout::Unlimited)?,
            retries: Retries::new(queue),
            call: latest_call(job)?,
            duty: Duty::FindOut,
        })
    }

    /// Waits until this replica holds the lock, and must run the work. An error ends the loop.
    #[inline]
    fn next_run(&mut self) -> BoxFuture<'_, Result<StartedJob, Error>> {
        Box::pin(async move {
            let core = &self.queue.core;
            loop {
                core.check_open()?;
                let step = tokio::select! {
                    biased;
                    () = core.closes().then(|()| core.linger_if_closing()) => return Err(Error::Closed),
                    () = wall_clock_leaves(core, self.call.gap.clone()) => self.follow_clock().map(|()| None),
                    step = self.attempt_duty() => step,
                };
                match step {
                    Ok(Some(started)) => return Ok(started),
                    Ok(None) => {}
                    Err(error) => self.retries.retry_after(error).await?,
                }
            }
        })
    }

    /// Moves on to the scheduled time that is now the latest.
    fn follow_clock(&mut self) -> Result<(), Error> {
        let call = latest_call(self.job)?;
        if self.duty == Duty::Run {
            let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
            tracing::info!(%name, %due, "giving up a scheduled time, because another has arrived");
        }
        let has_stepped_back = call.due() <= self.call.due();
        self.duty = if has_stepped_back { Duty::Nothing } else { Duty::Run };
        self.call = call;
        Ok(())
    }

    /// Makes one attempt at the current duty. Without a duty, it waits until the keeper closes.
    async fn attempt_duty(&mut self) -> Result<Option<StartedJob>, Error> {
        match self.duty {
            Duty::Nothing => {
                self.queue.core.closes().await;
                Err(Error::Closed)
            }
            Duty::FindOut => {
                self.duty = self.duty_at_start().await?;
                Ok(None)
            }
            Duty::Run => {
                let started = match self.job.start_call(self.call.clone(), self.request.clone()).await {
                    Err(Error::Superseded { .. }) => None,
                    started => started?,
                };
                self.retries.served();
                self.duty = Duty::Nothing;
                Ok(started)
            }
        }
    }

    async fn duty_at_start(&mut self) -> Result<Duty, Error> {
        let found = self.call.inspect().await?;
        self.retries.served();
        if let Err(error @ Error::MarkInFuture { .. }) = self.call.is_recorded_by(found.mark) {
            self.retries.log(&error);
        }
        let is_unfinished = match found.mark {
            Some(mark) => mark < self.call.due() && self.job.schedule()?.includes(mark),
            None => found.is_held(),
        };
        Ok(if is_unfinished { Duty::Run } else { Duty::Nothing })
    }

    /// Records and releases a run. If a fault has cancelled its work, the same time is tried again.
    #[inline]
    fn finish(&mut self, started: StartedJob, result: Option<Result<(), String>>, end: WorkEnd) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match (result, &end) {
                (Some(Err(error)), _) => self.log_failure(&error),
                (None, WorkEnd::Lost(error)) if !self.is_time_used_up(error) => self.duty = Duty::Run,
                (_, WorkEnd::Lost(error)) => self.log_failure(error),
                _ => {}
            }
            // A mark that could not be written is already logged, and the work is not retried in any case.
            let _ = started.finish(end).await;
            if self.duty == Duty::Run {
                self.retries.pause().await;
            }
        })
    }

    /// Whether the lock was lost because the work took too long, as it would again.
    fn is_time_used_up(&self, lost: &Error) -> bool {
        let Error::Lost { reason, .. } = lost else { return false };
        let is_fixed = !self.request.spec.terms.lease.is_renewed();
        *reason == LossReason::MaxHoldReached || (*reason == LossReason::DeadlinePassed && is_fixed)
    }

    fn log_failure(&self, error: &dyn Display) {
        let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
        tracing::error!(%name, %due, %error, "a run of a job has failed; this replica does not retry it");
    }
}

/// The loop reads the wall clock itself, so this needs no allowance for an early timer.
fn latest_call(job: &Job) -> Result<JobCall, Error> {
    let (queue, schedule) = (job.queue.get()?, job.schedule()?);
    JobCall::begin(queue, schedule, schedule.gap_at(queue.core.wall_time())?)
}

/// Waits until the wall clock is outside `gap`, at either end.
async fn wall_clock_leaves(core: &Core, gap: Range<SystemTime>) {
    while let Some(now) = Some(core.wall_time()).filter(|now| gap.contains(now)) {
        let pause = length(&(now..gap.end)).min(WALL_CLOCK_CHECK_INTERVAL);
        core.sleep_until(core.clock_now().plus(pause)).await;
    }
}
