//! One call of a scheduled job: its period, its wait for the lock, and the reads and writes of its mark.
//!
//! A job consists of two things on the server. An ordinary mutex keeps its runs from overlapping. A *mark* beside that
//! mutex stores the start of the latest period whose run has succeeded. A call runs the job if it holds the mutex, and
//! the mark has not reached the call's period. `object/job.rs` has the public API, and runs the work.
//!
//! The mark is written before the mutex is released, and the next holder reads it after its own grant. So a run whose
//! mark was written never happens twice. If a run ends without writing the mark, the next holder runs the job.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;

use super::Core;
use super::attempt::{Request, WaitTimeout};
use super::holder_lookup::lookup_time;
use super::operation::operate_in_turn;
use super::wait_queue::{GuardInner, WaitQueue};
use crate::base::clock::Moment;
use crate::base::lease::whole_milliseconds;
use crate::base::timeouts::{MIN_POLL_PAUSE, RetryDeadline};
use crate::engine::{Action, Cause, ConnectionKind, JOB, MARK_LIMIT, Operation, StepError, Target};
use crate::error::{Error, InvalidInput, Refusal};

const MIN_PERIOD: Duration = Duration::from_secs(1);
const MAX_PERIOD: Duration = Duration::from_secs(400 * 24 * 60 * 60);

/// How early a call may come and still count for the period that is about to begin.
///
/// A timer for 12:00:00 may fire just before that time. The call would otherwise count for the previous period. For
/// periods under ten seconds, the allowance is a tenth of the period instead.
const EARLY_TIMER_ALLOWANCE: Duration = Duration::from_secs(1);

/// A mark expires after this many periods.
///
/// A replica whose clock is a year ahead writes a mark for next year. If that mark never expired, all other replicas
/// would skip the job until then.
const PERIODS_PER_MARK: u32 = 3;

/// The shortest TTL of a mark. With a period of one second, a delayed caller can easily be more than three periods
/// late. It must still find the mark, or it would run the job again.
const MIN_MARK_TTL: Duration = Duration::from_secs(10 * 60);

/// One call of a job. The period that it belongs to is chosen when the call begins, however long it then waits.
pub(crate) struct JobCall {
    /// The queue of the job's mutex.
    queue: Arc<WaitQueue>,
    /// The target of the operations that read and write the mark.
    mark: Arc<Target>,
    period: Duration,
    /// The start of the call's period, in Unix milliseconds.
    start: i64,
}

impl JobCall {
    /// Begins a call for the period that contains `due`. Without `due`, the period is that of the current time.
    pub(crate) fn begin(queue: &Arc<WaitQueue>, period: Duration, due: Option<SystemTime>) -> Result<Self, Error> {
        let core = &queue.core;
        if !(MIN_PERIOD..=MAX_PERIOD).contains(&period) {
            let detail = format!("{period:?} is not between 1 second and 400 days");
            return Err(Error::invalid(InvalidInput::Period, detail));
        }
        let time = match due {
            Some(due) => due.duration_since(UNIX_EPOCH).ok(),
            None => Some(core.time.unix_time() + EARLY_TIMER_ALLOWANCE.min(period / 10)),
        };
        let start = time.and_then(|time| period_start(time, period)).ok_or_else(|| {
            let detail = "the job is due before 1970 or after the year 5000; check the unit of the time";
            Error::invalid(InvalidInput::Period, detail)
        })?;
        // `adapted` adds what the engine supports for this target. `check` fails if the object is unsupported, or if
        // the keeper is closed.
        let mark = core.adapted(Target::new(&JOB, queue.target.name.clone()));
        core.check(&mark)?;
        core.check(&queue.target)?;
        Ok(Self {
            queue: Arc::clone(queue),
            mark,
            period,
            start,
        })
    }

    fn core(&self) -> &Arc<Core> {
        &self.queue.core
    }

    /// How long a mark lasts after it was written.
    fn mark_ttl(&self) -> Duration {
        (self.period * PERIODS_PER_MARK).max(MIN_MARK_TTL)
    }

    /// Caps a wait timeout at nine tenths of the mark's TTL. The last tenth allows for clock drift.
    ///
    /// A longer wait could make the job run twice:
    ///
    /// 1. Replica A waits for the lock, while replica B runs the job and writes the mark.
    /// 2. Other callers get the lock before A, until the mark has expired.
    /// 3. A gets the lock, finds no mark, and runs the job again.
    pub(crate) fn cap_at_mark_ttl(&self, wait_timeout: &mut WaitTimeout) {
        if let WaitTimeout::Within(wait) = wait_timeout {
            *wait = (self.mark_ttl() * 9 / 10).min(*wait);
        }
    }

    /// Acquires the job's lock. Returns `None` if the mark has already reached the call's period, and the caller should
    /// skip the job.
    pub(crate) async fn acquire(&self, request: &Request) -> Result<Option<Arc<GuardInner>>, Error> {
        let core = self.core();
        // A retry deadline says when failed requests are not retried any more. Each read of the mark and the acquire
        // get their own, from this closure:
        // - With a wait timeout, `deadline` is the end of that timeout, and all of them share it.
        // - Without one, and for a try, `deadline` is `Moment::MAX`. Each then retries until the server has been silent
        //   for too long.
        let deadline = core.settings.retry_deadline(request.wait_timeout, core.now()).deadline;
        let retry_deadline = || {
            core.settings
                .retry_deadline(request.wait_timeout, core.now())
                .at_most(deadline)
        };
        // Read the mark before locking (`false`: without the lock). Otherwise a late caller would wait for the lock,
        // perhaps behind the run of the next period.
        if self.is_period_done(false, retry_deadline()).await? {
            return Ok(None);
        }
        let locked = tokio::select! {
            biased;
            locked = self.queue.acquire_with(request, retry_deadline()) => locked,
            busy = self.stays_busy(), if request.wait_timeout == WaitTimeout::Unlimited => Err(busy),
        };
        match locked {
            // This read decides (`true`: under the lock). If the job is to be skipped, dropping the guard releases the
            // lock.
            Ok(guard) => Ok((!self.is_period_done(true, retry_deadline()).await?).then_some(guard)),
            // The lock is busy, but its holder need not be running this period's job. That run may have written its
            // mark since the first read. So read the mark once more, to skip the job in that case instead of failing.
            //
            // Only a call without a wait timeout (`Moment::MAX`) does this. Any other has used up its time.
            Err(busy) if busy.is_busy() && deadline == Moment::MAX => {
                let is_period_done = self.is_period_done(false, retry_deadline()).await;
                if is_period_done == Ok(true) {
                    Ok(None)
                } else {
                    Err(busy)
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a timeout error once the lock has been busy for one period. This bounds a call without a wait timeout.
    ///
    /// The wait may also be long because the server is slow or failing. This function then keeps waiting, and leaves it
    /// to the acquire to report an unreachable server.
    async fn stays_busy(&self) -> Error {
        let (core, started) = (self.core(), self.core().now());
        let deadline = started.plus(self.period);
        // Shortly before the deadline, find out who holds the lock, so that the error can name the holder.
        core.sleep_until(lookup_time(started, deadline)).await;
        core.look_up_holder(&self.mark.name);
        core.sleep_until(deadline).await;
        loop {
            // Ask the queue which error a timeout would give now. It says whether the lock is busy or the server is the
            // cause.
            let error = self.queue.deadline_error(started);
            if error.is_busy() {
                let waited = core.now().since(started);
                // The acquire is about to be cancelled, so count the failed call in the metrics here.
                self.queue
                    .report_call(WaitTimeout::Within(self.period), waited, Err(&error));
                return error;
            }
            core.sleep_until(core.now().plus(MIN_POLL_PAUSE)).await;
        }
    }

    /// Reads whether the mark has reached the call's period.
    ///
    /// With `holds_lock`, the result decides whether the job runs, so the engine must not return a stale mark.
    async fn is_period_done(&self, holds_lock: bool, retry_deadline: RetryDeadline) -> Result<bool, Error> {
        const DOING: &str = "reading the mark of";
        let core = self.core();
        let read = Operation::new(&self.mark, Action::ReadMark { holds_lock }, &core.owners.next());
        match operate_in_turn(core, read, retry_deadline).await {
            Ok(answer) => Ok(answer.reply.number() >= self.start),
            Err(failures) if core.now() >= retry_deadline.deadline => {
                let (started, was_busy) = (retry_deadline.since, false);
                Err(core.deadline_error(&self.mark, DOING, started, Some(failures), was_busy))
            }
            Err(failures) => Err(failures.error_at(core.now()).into_error(DOING, &self.mark)),
        }
    }

    /// Raises the mark to the call's period, and retries if that fails.
    ///
    /// The retries end after one lease, or at the hold's current deadline if that is later. The caller also cancels
    /// this future if the hold is lost. But that alone might never happen, because a server may accept renewals and
    /// still refuse to write the mark.
    pub(crate) async fn write_mark(&self, guard: &GuardInner) -> Result<(), Error> {
        let (core, hold, now) = (self.core(), &guard.hold, self.core().now());
        let action = Action::RaiseMark {
            start: self.start,
            ttl_ms: whole_milliseconds(self.mark_ttl()),
        };
        let write = Operation::new(&self.mark, action, &core.owners.next());
        let retry_deadline =
            RetryDeadline::until(now.plus(hold.spec().terms.lease.duration()).max(hold.deadline()), now);
        let written = core.ask_until(
            ConnectionKind::Background,
            &self.mark.name,
            retry_deadline,
            is_worth_retrying,
            || write.clone(),
        );
        match written.await {
            Ok(_) => Ok(()),
            Err(failures) => Err(failures
                .error_at(core.now())
                .into_error("writing the mark of", &self.mark)),
        }
    }
}

impl Core {
    /// Starts the task that writes the mark of a successful run and then releases the lock.
    ///
    /// Closing the keeper waits for this task, and so does the exit of the process.
    pub(crate) fn spawn_mark_write(&self, task: BoxFuture<'static, ()>) {
        let pending = (self.mark_writes.begin(), self.flush.begin());
        self.executor.spawn_short(Box::pin(async move {
            task.await;
            drop(pending);
        }));
    }
}

/// The start of the period that contains a Unix time, in milliseconds. Periods count from the Unix epoch, so all
/// replicas agree on them. `None` if the start is too large for a mark ([`MARK_LIMIT`]).
fn period_start(time: Duration, period: Duration) -> Option<i64> {
    let nanoseconds = time.as_nanos() - time.as_nanos() % period.as_nanos();
    i64::try_from(nanoseconds / 1_000_000)
        .ok()
        .filter(|start| *start < MARK_LIMIT)
}

/// Whether a failed write of the mark is retried.
///
/// Without the mark, another process runs the whole job again. So besides transient errors, this also retries a write
/// that too few Redis replicas have confirmed, and one that the server refused for lack of memory.
fn is_worth_retrying(error: &StepError) -> bool {
    error.is_transient()
        || matches!(
            error.cause,
            Cause::Unconfirmed { .. } | Cause::Refused(Refusal::OutOfMemory, _)
        )
}
