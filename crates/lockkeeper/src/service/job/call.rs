//! One call of a scheduled job: its wait for the lock, and the reads of its mark.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::JobSpec;
use super::outage::{LONGEST_OUTAGE, Outage, is_full};
use super::plan::TryPlan;
use crate::base::clock::Moment;
use crate::base::lease::whole_milliseconds;
use crate::base::schedule::{EARLY_TIMER_ALLOWANCE, length};
use crate::base::timeouts::{MIN_POLL_PAUSE, RetryDeadline};
use crate::engine::{Action, Freshness, Inspect, Inspection, JOB, Operation, Target};
use crate::error::{Error, TimeoutCause};
use crate::service::Core;
use crate::service::attempt::{Request, WaitTimeout};
use crate::service::holder_lookup::lookup_time;
use crate::service::operation::operate_in_class;
use crate::service::retry::FailureStreak;
use crate::service::traffic::RequestClass;
use crate::service::wait_queue::GuardInner;

/// A mark lasts for this many gaps of its schedule.
///
/// A replica whose clock is a year ahead writes a mark for next year. If that mark never expired, no other replica
/// would run the job until then.
const GAPS_PER_MARK: u32 = 3;

/// The shortest TTL of a mark. With gaps of one second, a delayed caller can easily be more than three gaps late. It
/// must still find the mark, or it would run the job again.
const MIN_MARK_TTL: Duration = Duration::from_mins(10);

const READING: &str = "reading the mark of";

/// One call of a job. Its scheduled time is chosen when the call begins, however long it then waits.
#[derive(Clone)]
pub(super) struct JobCall {
    pub(super) job: Arc<JobSpec>,
    /// The request for the job's lock.
    pub(super) request: Request,
    /// The target of the operations that read and write the mark.
    pub(super) mark: Arc<Target>,
    /// From the call's scheduled time to the next one.
    pub(super) gap: Range<SystemTime>,
    /// How long the mark lasts after it was written.
    mark_ttl: Duration,
    /// Whether the job's name may contain a date, so that no later run would ever replace the mark.
    may_be_dated: bool,
    /// Whether work for which a closing keeper waits has made the call. Only such a call goes on during the drain.
    is_part_of_work: bool,
}

impl JobCall {
    /// Begins a call for the scheduled time at which `gap` starts.
    pub(super) fn begin(job: &Arc<JobSpec>, gap: Range<SystemTime>) -> Result<Self, Error> {
        let (core, lock) = (&job.queue.core, &job.queue.target);
        let mut covered = gap.clone();
        for _ in 1..GAPS_PER_MARK {
            covered.end = job.schedule.gap_at(covered.end)?.end;
        }

        let mark = core.adapted(Target::new(&JOB, lock.name.clone()));
        core.check(&mark)?;
        core.check(lock)?;

        let mut call = Self {
            job: Arc::clone(job),
            request: job.request.clone(),
            mark,
            gap,
            mark_ttl: length(&covered).max(MIN_MARK_TTL),
            may_be_dated: false,
            is_part_of_work: false,
        };
        if job.options.is_at_most_once {
            call.cap_wait_at_mark_ttl();
        }
        Ok(call)
    }

    /// Makes the mark expire on every server, for a call whose time the user has chosen.
    pub(super) fn dated(self) -> Self {
        Self {
            may_be_dated: true,
            ..self
        }
    }

    /// Lets the call go on during the drain, if its caller is work for which that drain waits.
    pub(super) fn in_scope_of_caller(self) -> Self {
        Self {
            is_part_of_work: self.core().drain.waits_for_caller(),
            ..self
        }
    }

    /// Fails once the keeper's closing keeps the call from starting its work.
    pub(super) fn check_not_stopped(&self) -> Result<(), Error> {
        if self.is_part_of_work {
            self.core().check_open()
        } else {
            self.core().drain.check_not_begun()
        }
    }

    /// Waits for that moment. The call must then read nothing more, or the marks of finished runs would queue behind it.
    pub(super) async fn stops(&self) {
        if self.is_part_of_work {
            self.core().closes().await;
        } else {
            self.core().drain.begins().await;
        }
    }

    pub(super) fn core(&self) -> &Arc<Core> {
        &self.job.queue.core
    }

    /// Whether a caller of this keeper has had to wait for the job's lock at or after `since`.
    pub(super) fn has_waited(&self, since: Moment) -> bool {
        self.job.queue.has_made_wait(since)
    }

    /// The scheduled time to which the call belongs.
    pub(super) const fn due(&self) -> SystemTime {
        self.gap.start
    }

    /// The time until the next scheduled one.
    pub(super) fn time_left(&self) -> Duration {
        length(&(self.core().wall_time()..self.gap.end))
    }

    /// The plan for the call's time, before any try is known.
    pub(super) fn plan(&self) -> TryPlan {
        TryPlan::new(self.job.options.tries, length(&self.gap))
    }

    /// Caps the wait timeout at nine tenths of the mark's TTL. The last tenth allows for clock drift.
    ///
    /// A longer wait could make the job run twice:
    ///
    /// 1. Replica A waits for the lock, while replica B runs the job and writes the mark.
    /// 2. Other callers get the lock before A, until the mark has expired.
    /// 3. A gets the lock, finds no mark, and runs the job again.
    fn cap_wait_at_mark_ttl(&mut self) {
        if let WaitTimeout::Within(wait) = &mut self.request.wait_timeout {
            *wait = (self.mark_ttl * 9 / 10).min(*wait);
        }
    }

    /// For how long a single call retries an outage by default.
    pub(super) fn longest_outage(&self) -> Duration {
        LONGEST_OUTAGE.min(length(&self.gap))
    }

    /// Like [`acquire`](Self::acquire), but retries an outage or a full server until the wait timeout, or else for
    /// [`longest_outage`](Self::longest_outage).
    pub(super) async fn acquire_through_outages(
        &self,
        whole_call: RetryDeadline,
    ) -> Result<Option<Arc<GuardInner>>, Error> {
        let (core, request) = (self.core(), &self.request);
        let mut outage = Outage::new(core, &self.mark.name, self.job.options.on_outage);
        let mut round = RetryDeadline {
            since: core.now(),
            ..whole_call
        };

        loop {
            let error = match self.acquire_once(request, whole_call.since, round).await {
                Ok(guard) => return Ok(guard),
                Err(error) => error,
            };

            // A round that has waited for another holder has seen the earlier outage end. A mere grant does not show
            // that, because the server may then fail each read of the mark.
            let has_waited = core.now().since(round.since) > core.settings.unreachable_after.saturating_mul(2);
            if has_waited && self.job.queue.was_busy(round.since) {
                outage.end();
            }
            // A round ends at once on a full server, and otherwise after one silence.
            let failing_for = round.silence.filter(|_| !is_full(&error)).unwrap_or_default();
            let since = outage.note_failure(round.since, failing_for);
            let end = match request.wait_timeout {
                WaitTimeout::Try => since,
                WaitTimeout::Within(_) => whole_call.end(),
                WaitTimeout::Unlimited => since.plus(self.longest_outage()),
            };

            let outlasted = outage.outlast(error, end).await;
            outlasted.inspect_err(|error| self.count_failure(error, whole_call.since))?;
            round = match whole_call.deadline {
                Some(deadline) => RetryDeadline::until(deadline, core.now()),
                None => outage.round(end),
            };
        }
    }

    /// Acquires the job's lock. Returns `None` if the run of the call's time is recorded.
    pub(super) async fn acquire(&self, wait_timeout: WaitTimeout) -> Result<Option<Arc<GuardInner>>, Error> {
        let core = self.core();
        let request = Request {
            wait_timeout,
            ..self.request.clone()
        };
        let round = core.settings.retry_deadline(wait_timeout, core.now());
        let acquired = self.acquire_once(&request, round.since, round).await;
        acquired.inspect_err(|error| self.count_failure(error, round.since))
    }

    /// Makes one round of a call that began at `started`. It counts a grant or a busy lock in the metrics.
    async fn acquire_once(
        &self,
        request: &Request,
        started: Moment,
        round: RetryDeadline,
    ) -> Result<Option<Arc<GuardInner>>, Error> {
        let core = self.core();

        // The reads of the mark and the acquire share the wait timeout, but each tolerates a silence of its own.
        let retry_deadline = || RetryDeadline {
            since: core.now(),
            ..round
        };

        let _admission = self
            .for_read(self.admission(retry_deadline()), retry_deadline())
            .await?;

        // Without this read, a late caller would wait for the lock, perhaps behind the next run.
        if self.is_done(Freshness::MayLag, retry_deadline()).await? {
            return Ok(None);
        }

        let locked = tokio::select! {
            biased;
            locked = self.job.queue.acquire_uncounted(request, retry_deadline()) => locked,
            busy = self.stays_busy(started), if request.wait_timeout == WaitTimeout::Unlimited => Err(busy),
        };
        if locked.as_ref().err().is_none_or(Error::is_busy) {
            let waited = core.now().since(started);
            (self.job.queue).report_call(request.label, request.wait_timeout, waited, locked.as_deref());
        }

        match locked {
            Ok(guard) => Ok((!self.is_done(Freshness::Current, retry_deadline()).await?).then_some(guard)),
            // The lock is busy, but its holder need not be running this time's job. That run may have written its
            // mark since the first read. So read the mark once more, to skip the job in that case instead of failing.
            //
            // Only a call without a wait timeout does this. Any other has used up its time.
            Err(busy) if busy.is_busy() && round.deadline.is_none() => {
                match self.is_done(Freshness::MayLag, retry_deadline()).await {
                    Ok(true) => Ok(None),
                    Err(later @ (Error::Superseded { .. } | Error::MarkInFuture { .. })) => Err(later),
                    _ => Err(busy),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a timeout error once the lock has been busy for one gap. This bounds a call without a wait timeout.
    ///
    /// The wait may also be long because the server is slow or failing. This function then keeps waiting, and leaves it
    /// to the acquire to report an unreachable server.
    async fn stays_busy(&self, started: Moment) -> Error {
        let core = self.core();
        let deadline = started.plus(length(&self.gap));
        let round_began = core.now();

        // Shortly before the deadline, find out who holds the lock, so that the error can name the holder.
        core.sleep_until(lookup_time(started, deadline)).await;
        core.look_up_holder(&self.mark.name);
        core.sleep_until(deadline).await;

        loop {
            let mut error = self.job.queue.deadline_error(round_began);
            if error.is_busy() {
                if let Error::TimedOut { waited, .. } = &mut error {
                    *waited = core.now().since(started);
                }
                return self.job.queue.note_own_hold(error);
            }

            core.sleep_until(core.now().plus(MIN_POLL_PAUSE)).await;
        }
    }

    /// Whether `mark` is the call's time. A later mark is an error, because it does not show that this time had a run.
    pub(super) fn is_recorded_by(&self, mark: Option<SystemTime>) -> Result<bool, Error> {
        let Some(mark) = mark else { return Ok(false) };
        let name = self.mark.name.to_string();
        let due = self.due();
        match mark.cmp(&due) {
            Ordering::Less => Ok(false),
            Ordering::Equal => Ok(true),
            Ordering::Greater if mark > self.core().wall_time() + EARLY_TIMER_ALLOWANCE => {
                Err(Error::MarkInFuture { name, due, mark })
            }
            Ordering::Greater => Err(Error::Superseded { name, due, mark }),
        }
    }

    /// Reads the job's mark and its holder, and retries as a call without a wait timeout does.
    pub(super) async fn inspect(&self) -> Result<Box<Inspection>, Error> {
        let core = self.core();
        let read = Inspect::holders_of(self.mark.name.clone());
        let retry_deadline = core.settings.retry_deadline(WaitTimeout::Unlimited, core.now());

        let result = tokio::select! {
            biased;
            () = self.stops() => return Err(Error::Closed),
            result = operate_in_class(core, RequestClass::NewJob, read, retry_deadline) => result,
        };
        match result {
            Ok(answer) => Ok(answer.reply),
            Err(failures) => {
                let error = failures.error_at(core.now()).into_error(READING, &self.mark);
                self.count_failure(&error, retry_deadline.since);
                Err(error)
            }
        }
    }

    /// Counts a call that the server has failed, even before its acquire. Otherwise the metrics would show no outage.
    fn count_failure(&self, error: &Error, started: Moment) {
        let is_late = matches!(error, Error::Superseded { .. } | Error::MarkInFuture { .. });
        if !is_late && !error.is_busy() && !matches!(error, Error::Closed) {
            let core = self.core();
            (core.meters).count_call(Some(error), core.now().since(started), self.request.label);
        }
    }

    /// Reads whether the run of the call's time is recorded.
    async fn is_done(&self, freshness: Freshness, retry_deadline: RetryDeadline) -> Result<bool, Error> {
        let core = self.core();
        let read = Operation::new(&self.mark, Action::ReadMark(freshness), &core.owners.next());
        let reading = operate_in_class(core, class_of_read(freshness), read, retry_deadline);
        self.is_recorded_by(self.for_read(reading, retry_deadline).await?.reply.mark())
    }

    /// Runs a read of the mark, or the wait before one, unless the keeper's closing stops the call.
    async fn for_read<T>(
        &self,
        step: impl Future<Output = Result<T, FailureStreak>>,
        retry_deadline: RetryDeadline,
    ) -> Result<T, Error> {
        let core = self.core();
        let result = tokio::select! {
            biased;
            () = self.stops() => return Err(Error::Closed),
            result = step => result,
        };

        result.map_err(|failures| {
            if retry_deadline.has_timed_out(core.now()) {
                let started = retry_deadline.since;
                core.deadline_error(&self.mark, READING, started, Some(failures), TimeoutCause::SlowServer)
            } else {
                failures.error_at(core.now()).into_error(READING, &self.mark)
            }
        })
    }

    /// The action that raises a mark to a scheduled time.
    pub(super) fn raising_to(&self, time: SystemTime) -> Action {
        Action::RaiseMark {
            start_ms: whole_milliseconds(length(&(UNIX_EPOCH..time))).cast_signed(),
            ttl_ms: whole_milliseconds(self.mark_ttl),
            must_expire: self.may_be_dated,
        }
    }
}

/// Only a call that holds the job's lock needs a current read.
pub(super) const fn class_of_read(freshness: Freshness) -> RequestClass {
    match freshness {
        Freshness::MayLag => RequestClass::NewJob,
        Freshness::Current => RequestClass::StartedJob,
    }
}
