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
use futures_util::future::{BoxFuture, abortable, join};

use super::JobSpec;
use super::call::JobCall;
use super::loops::Registration;
use super::plan::TryPlan;
use super::returns::CountedTry;
use super::slots::{Slot, SlotClaim};
use super::started::{MarkRetries, StartedJob};
use super::tries::Try;
use crate::base::clock::Moment;
use crate::base::schedule::length;
use crate::base::timeouts::RetryDeadline;
use crate::engine::{Freshness, Tally};
use crate::error::{Error, LossReason, in_utc};
use crate::service::Core;
use crate::service::attempt::WaitTimeout;
use crate::service::hold::Hold;
use crate::service::loop_retries::Retries;
use crate::service::meters::{JobMeters, RunResult};
use crate::service::wait_queue::{GuardInner, WaitQueue};
use crate::service::work_end::WorkEnd;

/// The longest sleep between two readings of the wall clock. Timers do not follow its steps.
const WALL_CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How often a loop reads a missing mark while it does not wait for the lock.
const MARK_POLL_INTERVAL: Duration = Duration::from_mins(1);

/// What the log says of a missed time if no error is known.
const UNKNOWN_OBSTACLE: &str = "the run could not start before the next was due; check that the server is available";

const NO_SLOT: &str = "no slot became free; raise max_running_jobs, add replicas, or call Job::exempt_from_limit";

/// What this replica still has to do about the latest scheduled time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// The time had passed when the loop began, so only the store can say whether it needs a run.
    FindOut,
    Run,
    /// The time has no mark, and this replica will not run it. Another replica or an operator still may.
    WatchMark,
    /// Like `WatchMark`, because the tries have failed. The late return of one makes this replica run the time again.
    WatchTries,
    Nothing,
}

/// A scheduled time that has passed without a slot.
struct Unserved {
    due: SystemTime,
    /// Some of the jobs that had the slots.
    running: Vec<String>,
}

/// A try that the loop must now make.
pub(crate) struct DueTry(Try);

/// The part of `Job::repeat` that does not depend on the type of the work.
pub(crate) struct Repeater<'a> {
    job: &'a Arc<JobSpec>,
    queue: &'a Arc<WaitQueue>,
    retries: Retries<'a>,
    meters: JobMeters,
    /// The call for the latest scheduled time.
    call: JobCall,
    duty: Duty,
    plan: TryPlan,
    /// The tries after the return of this loop's last one, whose work never began. The store may have missed that return.
    unstarted: Option<Tally>,
    pause_ends: Moment,
    /// The first scheduled time that is not known to be done.
    awaited: SystemTime,
    /// `None` if the keeper does not limit its running jobs, or this one is exempt.
    claim: Option<SlotClaim>,
    /// The previous scheduled time, if it has passed without a slot, and the loop has yet to ask whether it has run.
    unserved: Option<Unserved>,
    /// The latest time that this loop must not start again, whatever the store and the wall clock say later.
    finished: Option<SystemTime>,
    /// Why the latest attempt for that time has failed.
    last_error: Option<Error>,
    may_have_start_mark: bool,
    _registration: Registration<'a>,
}

impl<'a> Repeater<'a> {
    pub(crate) fn new(job: &'a Arc<JobSpec>) -> Result<Self, Error> {
        let queue = &job.queue;
        let (jobs, name) = (&queue.core.jobs, &queue.target.name);
        let call = latest_call(job)?;
        let slots = jobs.slots.as_ref().filter(|_| !job.options.is_exempt);
        let claim = slots.map(|slots| SlotClaim::new(slots, name)).transpose()?;
        let meters = JobMeters::new(name);
        meters.set_due(call.due());

        Ok(Self {
            job,
            queue,
            claim,
            retries: Retries::new(queue),
            meters,
            plan: call.plan(),
            unstarted: None,
            awaited: call.due(),
            call,
            duty: Duty::FindOut,
            pause_ends: Moment::default(),
            unserved: None,
            finished: None,
            last_error: None,
            may_have_start_mark: true,
            _registration: jobs.loops.register(name, &job.schedule),
        })
    }

    /// Waits until this replica holds the lock, and must run the work. An error ends the loop.
    #[inline]
    pub(crate) fn next_try(&mut self) -> BoxFuture<'_, Result<DueTry, Error>> {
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
                    () = core.drain.begins().then(|()| core.linger_if_closing()) => return Err(Error::Closed),
                    obstacle = gap_ends => self.follow_clock(&obstacle).map(|()| None),
                    step = self.attempt_duty() => step,
                };

                match step {
                    Ok(Some(next)) => return Ok(DueTry(next)),
                    Ok(None) => {}
                    Err(error) => self.retry_after(error).await?,
                }
            }
        })
    }

    /// Begins the run of a try. Returns `None` if the loop must acquire again.
    #[inline]
    pub(crate) fn begin_run(&mut self, DueTry(next): DueTry) -> BoxFuture<'_, Result<Option<StartedJob>, Error>> {
        Box::pin(async move {
            let counted = CountedTry::of(&self.call, &next);
            match StartedJob::begin(self.call.clone(), next, counted.clone(), MarkRetries::UntilNextTime).await {
                Ok(started) => {
                    if self.job.options.is_at_most_once {
                        self.note_mark(self.call.due());
                    }
                    self.finish_duty();
                    Ok(Some(started))
                }
                Err(error) => {
                    self.unstarted = counted.and_then(|counted| counted.after_return_if_sent());
                    self.retry_after(error).await.map(|()| None)
                }
            }
        })
    }

    /// Whether a stop may cancel [`begin_run`](Self::begin_run). With `at_most_once`, that could leave a mark without a run.
    pub(crate) fn may_cancel_start(&self) -> bool {
        !self.job.options.is_at_most_once
    }

    fn finish_duty(&mut self) {
        self.retries.served();
        self.duty = Duty::Nothing;
        self.give_up_place();
    }

    fn give_up_place(&mut self) {
        self.claim.iter_mut().for_each(SlotClaim::give_up_place);
    }

    /// Notes that the latest time, or a later one, is recorded.
    fn note_mark(&mut self, mark: SystemTime) {
        self.meters.set_mark(mark);
        self.meters.set_failed_tries(0);
        self.await_time_after(mark);
    }

    fn await_time_after(&mut self, done: SystemTime) {
        if let Ok(gap) = self.job.schedule.gap_at(done) {
            self.awaited = gap.end;
            self.meters.set_due(gap.end);
        }
    }

    async fn retry_after(&mut self, error: Error) -> Result<(), Error> {
        // Otherwise the jobs of a dead shard would stay ahead of all others.
        self.give_up_place();
        self.last_error = Some(error.clone());
        self.retries.retry_after(error).await
    }

    /// Moves on to the scheduled time that is now the latest. `obstacle` is why the previous one has not run here.
    fn follow_clock(&mut self, obstacle: &Error) -> Result<(), Error> {
        let call = latest_call(self.job)?;

        let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
        match self.duty {
            Duty::Run
                if let Some(claim) = &self.claim
                    && claim.is_unserved() =>
            {
                let (due, running) = (self.call.due(), claim.oldest_holders());
                self.unserved = Some(Unserved { due, running });
            }
            Duty::Run if obstacle.is_busy() => {
                tracing::info!(%name, %due, "giving up a scheduled time, because the job's lock is still held");
            }
            // Another replica may have made a try since this one last looked, so the time may yet have had its run.
            Duty::Run if self.plan.failed() > 0 && self.last_error.is_none() => {
                let tries = self.plan.failed();
                tracing::warn!(%name, %due, tries, "not trying a scheduled time again, because the next one has come");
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
            Duty::FindOut | Duty::WatchMark | Duty::WatchTries | Duty::Nothing => {}
        }

        let is_new = call.due() > self.call.due() && Some(call.due()) != self.finished;
        self.duty = if is_new { Duty::Run } else { Duty::Nothing };
        self.plan = call.plan();
        self.unstarted = None;
        // Another loop of this name clears the gauge when it ends, as after a change of the schedule.
        self.meters.set_due(self.awaited);
        self.pause_ends = Moment::default();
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
            Duty::WatchMark | Duty::WatchTries => {
                self.pause_until(self.queue.core.clock_now().plus(MARK_POLL_INTERVAL))
                    .await?;
                let found = self.call.inspect().await;
                if found.is_ok_and(|found| found.mark == Some(self.call.due())) {
                    self.note_mark(self.call.due());
                    self.duty = Duty::Nothing;
                } else if self.duty == Duty::WatchTries {
                    self.resume_after_return().await;
                }
                Ok(None)
            }
            Duty::Run => {
                self.pause_until(self.pause_ends).await?;
                let mark = match self.acquire().await {
                    Ok(Some((guard, slot))) => return Ok(self.try_under(guard, slot).await),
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

    /// Acquires the job's lock, if possible with a slot. Returns `None` if the run of the latest time is recorded.
    async fn acquire(&mut self) -> Result<Option<(Arc<GuardInner>, Option<Slot>)>, Error> {
        if let Some(claim) = &mut self.claim {
            // A loop whose server is failing takes no slot from the others.
            if self.last_error.is_some() {
                self.call.inspect().await?;
            }

            let reporting = log_if_missed(&self.call, self.unserved.take());
            let (slot, ()) = tokio::select! {
                biased;
                () = self.queue.core.drain.begins() => return Err(Error::Closed),
                both = join(claim.wait(), reporting) => both,
                () = run_is_recorded(&self.call) => return Ok(None),
            };

            // The slot must not wait for another replica's run.
            match self.call.acquire(WaitTimeout::Try).await {
                Err(error) if error.is_busy() => {}
                locked => return Ok(locked?.map(|guard| (guard, Some(slot)))),
            }
        }

        let locked = self.call.acquire(WaitTimeout::Unlimited).await?;
        Ok(locked.map(|guard| (guard, None)))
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

    /// Returns the next try, unless another replica has made one since this one last looked, or no slot is free.
    async fn try_under(&mut self, guard: Arc<GuardInner>, slot: Option<Slot>) -> Option<Try> {
        let mut next = (self.call.next_try(guard, self.plan.tally(), self.retry_deadline())).await;
        // The close may have cut the read of the returns short, and those tries would then seem to have failed.
        self.call.check_not_stopped().ok()?;
        if let Some(returned) = self.unstarted.take()
            && returned.begun <= next.earlier.begun
        {
            next.earlier = next.earlier.merged(returned);
        }

        if self.plan.note(next.earlier) {
            self.retries.served();
            self.plan_try_after(self.plan.pause(self.call.time_left()));
            return None;
        }

        if let Some(claim) = &self.claim {
            next.slot = Some(slot.or_else(|| claim.take_free())?);
        }
        Some(next)
    }

    /// Plans the next try, or gives the time up if none is left.
    fn plan_try_after(&mut self, pause: Duration) {
        self.meters.set_failed_tries(self.plan.failed());
        self.pause_ends = self.queue.core.clock_now().plus(pause);
        self.duty = Duty::Run;
        if self.plan.is_used_up() {
            self.give_up();
        }
    }

    fn give_up(&mut self) {
        let (name, due, tries) = (&self.queue.target.name, in_utc(self.call.due()), self.plan.failed());
        if self.call.time_left().is_zero() {
            tracing::error!(%name, %due, tries, "giving up a scheduled time, because its tries have failed");
        } else {
            tracing::error!(
                %name, %due, tries,
                "giving up a scheduled time, because its tries have failed; to repeat it, call Job::run"
            );
        }
        self.duty = Duty::WatchTries;
        self.give_up_place();
    }

    /// Takes a time up again if one of the tries that used it up has been returned since.
    async fn resume_after_return(&mut self) {
        if let Some(tally) = self.call.read_tries(Freshness::MayLag, self.retry_deadline()).await {
            self.plan.note(tally);
        }
        if !self.plan.is_used_up() {
            self.plan_try_after(Duration::ZERO);
        }
    }

    async fn note_tries_at_start(&mut self, is_held: bool) {
        let Some(tally) = self.call.read_tries(Freshness::MayLag, self.retry_deadline()).await else {
            return;
        };

        if let Some(pause) = self.plan.add_for_restart(tally, self.call.time_left()) {
            let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
            tracing::info!(%name, %due, ?pause, "a loop that starts adds one try of a job");
            self.plan_try_after(pause);
        } else if is_held {
            self.plan.note_running(tally);
        }
    }

    async fn duty_at_start(&mut self) -> Result<Duty, Error> {
        let found = self.call.inspect().await?;
        if let Some(mark) = found.mark {
            self.meters.set_mark(mark);
        }

        let own_mark = found.mark.filter(|mark| self.job.schedule.includes(*mark));
        self.may_have_start_mark = own_mark.is_none();

        let is_owed = match found.mark {
            Some(_) if own_mark.is_some() => true,
            // The holder may be running the job, unless that is not due yet.
            None if found.is_held() => !self.unless_refused(self.call.is_first_due_next().await)?,
            mark => self.unless_refused(self.call.was_deployed_in_time(mark).await)?,
        };
        let duty = match found.mark {
            Some(mark) if mark >= self.call.due() => Duty::Nothing,
            _ if is_owed => Duty::Run,
            _ => Duty::WatchMark,
        };
        if duty == Duty::Run && !self.job.options.is_at_most_once {
            self.note_tries_at_start(found.is_held()).await;
        }

        self.retries.served();
        if let Err(error @ Error::MarkInFuture { .. }) = self.call.is_recorded_by(found.mark) {
            self.retries.log(&error);
        } else if duty != Duty::Run {
            self.await_time_after(self.call.due());
        } else if let Some(mark) = own_mark {
            self.await_time_after(mark);
        }
        Ok(duty)
    }

    /// Takes a refused question to the start mark for a no. The job works without one.
    fn unless_refused(&self, answer: Result<bool, Error>) -> Result<bool, Error> {
        match answer {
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
    pub(crate) fn warn_at_end_of_gap(&self) -> DropGuard<(), impl FnOnce(()) + use<>> {
        let queue = Arc::clone(self.queue);
        let core = &self.queue.core;
        let due = self.call.due();
        let end = core.clock_now().plus(self.call.time_left());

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
    pub(crate) fn finish(
        &mut self,
        started: StartedJob,
        result: Option<Result<(), String>>,
        end: WorkEnd,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (number, hold) = (started.try_number, Arc::clone(&started.guard().hold));
            // Work that has returned too late to count has still done all that this replica can.
            if self.job.options.is_at_most_once || result == Some(Ok(())) {
                self.finished = Some(self.call.due());
            }

            let is_cut_by_close = matches!(
                end,
                WorkEnd::Lost(Error::Lost {
                    reason: LossReason::KeeperClosed,
                    ..
                })
            );
            let mut outcome = match (result, &end) {
                _ if is_cut_by_close => RunResult::Interrupted,
                (Some(Err(error)), _) => self.failed(number, &error),
                (None, WorkEnd::Lost(error)) if !self.is_time_used_up(error) => RunResult::Interrupted,
                (_, WorkEnd::Lost(error)) => self.failed(number, error),
                _ => RunResult::Succeeded,
            };

            // The write has logged its own failure.
            if let Err(Error::Unrecorded { .. }) = started.record_and_release(end).await {
                outcome = RunResult::Unrecorded;
            }
            self.meters.count(outcome);

            match outcome {
                RunResult::Succeeded => {
                    let (name, due) = (&self.queue.target.name, in_utc(self.call.due()));
                    tracing::info!(%name, %due, "a run of a job has succeeded");
                    self.note_mark(self.call.due());
                }
                // The keeper has returned the try, and the loop is about to end.
                _ if is_cut_by_close => {}
                _ if self.finished == Some(self.call.due()) => self.duty = Duty::WatchMark,
                _ => {
                    self.plan.note_own_failure();
                    self.meters.set_failed_tries(self.plan.failed());
                    if !self.plan.is_used_up() {
                        self.wait_for_failed_work(&hold).await;
                    }
                    self.plan_try_after(self.plan.pause_after_own_try(self.call.time_left()));
                }
            }

            // If the start mark stayed and the mark were lost, a loop that starts would repeat this run.
            if self.may_have_start_mark && (matches!(outcome, RunResult::Succeeded) || self.job.options.is_at_most_once)
            {
                self.may_have_start_mark = self.call.clear_start_mark().await.is_err();
            }
        })
    }

    /// Waits until the lock is released and its views are gone, even if they outlast it. The next time ends the wait.
    async fn wait_for_failed_work(&self, hold: &Hold) {
        let core = &self.queue.core;
        tokio::select! {
            biased;
            () = hold.users.released_without_views() => {}
            () = core.drain.begins() => {}
            () = wall_clock_leaves(core, self.call.gap.clone()) => {}
        }
    }

    /// Whether the lock was lost because the work took too long.
    fn is_time_used_up(&self, lost: &Error) -> bool {
        let Error::Lost { reason, .. } = lost else { return false };
        let is_fixed = !self.job.request.spec.terms.lease.is_renewed();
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
fn latest_call(job: &Arc<JobSpec>) -> Result<JobCall, Error> {
    JobCall::begin(job, job.schedule.gap_at(job.queue.core.wall_time())?)
}

/// Logs the time that has passed without a slot, if there is one, unless another replica has run it or is running it.
async fn log_if_missed(call: &JobCall, unserved: Option<Unserved>) {
    let Some(Unserved { due, running }) = unserved else {
        return;
    };
    let has_run = (call.inspect().await).map(|found| found.mark >= Some(due) || found.is_held());
    let (name, due) = (&call.mark.name, in_utc(due));
    match has_run {
        Ok(true) => {}
        Ok(false) => tracing::warn!(%name, %due, error = NO_SLOT, ?running, "missed a scheduled time"),
        Err(Error::Closed) => {}
        Err(_) => tracing::warn!(%name, %due, "may have missed a scheduled time, because the mark could not be read"),
    }
}

/// Waits until another replica has recorded the call's time. A loop that learns that only when it gets its slot would
/// run the job again if the store lost the mark meanwhile.
async fn run_is_recorded(call: &JobCall) {
    let core = call.core();
    loop {
        core.sleep_until(core.clock_now().plus(MARK_POLL_INTERVAL)).await;
        if call.inspect().await.is_ok_and(|found| found.mark == Some(call.due())) {
            return;
        }
    }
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
