//! The handle of a scheduled job, and the steps before and after its work.
//!
//! [`JobCall`] reads the job's mark and acquires its lock, and so decides whether a call runs the job. This module then
//! runs the work with `work.rs`, as a mutex does. The only difference is that a job also writes its mark. That happens
//! after successful work and before the release, or with `at_most_once` before the work.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::guard::Holds;
use super::hold_handle::HoldHandle;
use super::mutex::Mutex;
use super::options::{Options, QueueRef, lease_options};
use super::work::{WorkHold, carry_under, run_under};
use crate::engine::Layout;
use crate::error::{Error, LossReason};
use crate::keeper::Keeper;
use crate::service::job::JobCall;
use crate::service::wait_queue::GuardInner;

/// A scheduled job that every replica calls, and that succeeds once in each period.
///
/// On the server, a job consists of the ordinary [`Mutex`] of its name, and a *mark*. The mark stores the start of the
/// latest period whose run has succeeded. A call skips the work if the mark has reached its period. Otherwise it waits
/// for the lock, reads the mark again, runs the work, raises the mark, and releases the lock.
///
/// Lockkeeper starts nothing by itself, so each replica needs a timer or a [cron expression](crate::guide::fleets).
///
/// # Periods
/// Periods follow the wall clock, and are counted from the Unix epoch. So a period of one hour begins at each full hour
/// in UTC. A call's period is fixed when the call begins. It is the period that contains the caller's time plus one
/// second, so that a timer may fire slightly early. That allowance is at most a tenth of the period.
///
/// The period must not exceed the shortest gap in the schedule, or two scheduled times can share one period. Use 23
/// hours for a daily job in local time, and 27 days for a monthly one.
///
/// # What it promises
/// - **Runs exclude each other** as the holders of a [mutex](Mutex#what-it-promises) do, also if their periods differ.
/// - **A call skips only if the run of its period, or of a later one, has succeeded**, unless the job uses
///   `at_most_once`. If the running replica fails, panics, is cancelled, loses the lock or dies, a waiting one runs the
///   job.
/// - **A run whose mark was written is not repeated** while that mark lasts. The mark expires three periods after it
///   was written, or after ten minutes if that is longer. It survives the same restarts and failovers as a grant does.
///
/// So a run that was cut short starts again, and work that always fails runs once on every replica. For work that must
/// not start twice, use [`at_most_once`](Self::at_most_once).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), lockkeeper::Error> {
/// use std::time::Duration;
///
/// let keeper = lockkeeper::Keeper::embedded();
/// let hourly = keeper.job("lock:reminders").once_per(Duration::from_secs(3600));
/// match hourly.run(async |_hold| Ok::<_, lockkeeper::Error>(12)).await? {
///     Some(count) => println!("sent {count} reminders"),
///     None => println!("the reminders of this hour are already sent"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is run"]
pub struct Job {
    options: Options,
    queue: QueueRef,
    period: Duration,
    due: Option<SystemTime>,
    is_at_most_once: bool,
}

/// A [`Job`] that still needs its period, from [`Keeper::job`].
#[derive(Clone, Debug)]
#[must_use = "a job needs a period; call `once_per`"]
pub struct JobBuilder(Mutex);

impl Keeper {
    /// Returns a handle to the scheduled [`Job`] `name`. Set its period with [`once_per`](JobBuilder::once_per).
    ///
    /// This sends no request and never fails. A quorum has no jobs, so there calls return [`Error::Unsupported`].
    pub fn job(&self, name: impl AsRef<str>) -> JobBuilder {
        JobBuilder(self.mutex(name))
    }
}

impl JobBuilder {
    /// Sets the length of the job's [periods](Job#periods), from one second to 400 days.
    pub fn once_per(self, period: Duration) -> Job {
        Job {
            options: self.0.options,
            queue: self.0.queue,
            period,
            due: None,
            is_at_most_once: false,
        }
    }
}

impl Job {
    /// Makes calls count for the period that contains `time`, whenever they begin.
    ///
    /// Pass the time for which a scheduler has planned the run. All replicas then agree on the period, even if their
    /// clocks differ or a timer is late. Nothing is added to `time`, and the call does not wait for it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// use std::time::{Duration, UNIX_EPOCH};
    ///
    /// let hour = Duration::from_secs(3600);
    /// let job = lockkeeper::Keeper::embedded().job("lock:report").once_per(hour);
    /// let write = async |_hold| Ok::<_, lockkeeper::Error>("written");
    /// let nine = UNIX_EPOCH + 9 * hour;
    /// assert_eq!(job.clone().due(nine).run(write).await?, Some("written"));
    /// assert_eq!(job.clone().due(nine + hour / 2).run(write).await?, None);
    /// assert_eq!(job.due(nine + hour).run(write).await?, Some("written"));
    /// # Ok(()) }
    /// ```
    pub fn due(mut self, time: impl Into<SystemTime>) -> Self {
        self.due = Some(time.into());
        self
    }

    /// Writes the job's mark before the work instead of after it, for work that must not start twice.
    ///
    /// A skipped call then only means that a run has started, not that it has succeeded. The mark is never taken back.
    /// So if the work fails, or the call ends between the write of the mark and the work, the period has no complete
    /// run.
    ///
    /// The write of the mark does not count as waiting. It is retried while the lock is held, even beyond
    /// [`max_wait`](Self::max_wait).
    ///
    /// The mark's lifetime then starts before the work. So a long run can outlast its own mark, and a caller that
    /// waited for it would then start the work again. To prevent that, a call waits for the lock for at most nine
    /// tenths of a mark's lifetime, even with a longer `max_wait`, and then fails with [`Error::TimedOut`].
    pub const fn at_most_once(mut self) -> Self {
        self.is_at_most_once = true;
        self
    }

    lease_options!();

    /// Sets the timeout for reading the mark and acquiring the lock. Zero means exactly one attempt.
    ///
    /// By default, a call waits for a busy lock for one period, and retries a failing server for as long as
    /// [`Mutex::lock`] does. This timeout replaces both defaults. The lock of a crashed replica stays busy until its
    /// lease expires, so the wait should be longer than the [lease](Self::lease).
    pub const fn max_wait(mut self, wait: Duration) -> Self {
        self.options.wait = Some(wait);
        self
    }

    /// Sets how the job's lock is stored, as [`Mutex::layout`] does.
    pub fn layout(mut self, layout: Layout) -> Self {
        self.queue = self.queue.in_layout(layout);
        self
    }

    /// Runs `work` under the job's lock, as [`Mutex::run`] does, unless the job's mark has already reached this period.
    ///
    /// Returns the work's value, or `None` if the call has skipped the work. The run has succeeded if the work returns
    /// `Ok` before the lock is lost.
    ///
    /// # Errors
    /// - The errors of [`Mutex::lock`]. The work has not started then. [`Error::TimedOut`] means that the lock has
    ///   stayed busy for a whole period, or for [`max_wait`](Self::max_wait).
    /// - [`Error::Invalid`] for the period or the due time, before any request is sent.
    /// - The work's own error, or else [`Error::Lost`] if the lock was lost before its release.
    /// - [`Error::Unrecorded`] if the work has succeeded, but the mark could not be written while the lock lasted.
    ///
    /// # Cancelling
    /// Unfinished work is dropped, and a waiting replica runs the job. If the work has already succeeded, the mark is
    /// written in the background, and the lock is released after that.
    pub async fn run<T, E, F>(&self, work: impl FnOnce(HoldHandle) -> F) -> Result<Option<T>, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let Some(run) = self.start().await? else {
            return Ok(None);
        };
        let handle = run.handle();
        run_under(run, || work(handle)).await.map(Some)
    }

    /// Like [`run`](Self::run), but finishes the work even if the caller is cancelled, as [`Mutex::carry`] does.
    ///
    /// # Errors
    /// The errors of [`run`](Self::run).
    ///
    /// # Panics
    /// If the work panics, the lock is released and the panic continues in the caller.
    ///
    /// # Cancelling
    /// Work that has started runs to its end. If it succeeds, the mark is written. Its result is dropped.
    pub async fn carry<T, E, F>(&self, work: impl FnOnce(HoldHandle) -> F) -> Result<Option<T>, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let Some(run) = self.start().await? else {
            return Ok(None);
        };
        let work = work(run.handle());
        carry_under(run, work).await.map(Some)
    }

    /// Acquires the lock and checks the mark. Returns `None` if the call must skip the work.
    #[inline]
    fn start(&self) -> BoxFuture<'_, Result<Option<StartedJob>, Error>> {
        Box::pin(async move {
            let mut request = self.options.waiting()?;
            let call = JobCall::begin(self.queue.get()?, self.period, self.due)?;
            if self.is_at_most_once {
                call.cap_at_mark_ttl(&mut request.wait_timeout);
            }
            let Some(guard) = call.acquire(&request).await? else {
                return Ok(None);
            };
            let run = StartedJob {
                guard,
                call,
                is_mark_written: self.is_at_most_once,
            };
            if self.is_at_most_once {
                run.write_mark().await?;
            }
            // The lock may have been lost while the mark was read or written. Another replica may then have found the
            // old mark and started the work, so this call must not start it too.
            run.guard.check()?;
            Ok(Some(run))
        })
    }
}

/// A call that holds the job's lock, and runs the work.
struct StartedJob {
    guard: Arc<GuardInner>,
    call: JobCall,
    /// Whether the mark is written before the work, as with `at_most_once`. Nothing is then left to write after the
    /// work.
    is_mark_written: bool,
}

impl StartedJob {
    fn handle(&self) -> HoldHandle {
        HoldHandle::new(self.guard.parts(), self.guard.token)
    }

    /// Writes the mark. Gives up when the lock is lost.
    async fn write_mark(&self) -> Result<(), Error> {
        tokio::select! {
            biased;
            reason = self.handle().lost() => Err(self.guard.lost_error(reason)),
            written = self.call.write_mark(&self.guard) => written,
        }
    }

    /// Writes the mark of work that has succeeded, and then releases the lock.
    async fn write_mark_and_release(self) -> Result<(), Error> {
        let name = self.guard.hold.target().name.clone();
        let written = self.write_mark().await.map_err(|error| {
            tracing::warn!(%name, %error, "a job has finished, but may run again, because its mark was not written");
            Error::Unrecorded {
                name: name.to_string(),
                detail: error.to_string(),
            }
        });
        // Release the lock even if the mark was not written.
        let (is_ok, lost) = (true, None);
        written.and(self.guard.finish(is_ok, lost).await)
    }
}

impl WorkHold for StartedJob {
    type Holds = Arc<GuardInner>;

    fn holds(&self) -> &Arc<GuardInner> {
        &self.guard
    }

    #[inline]
    fn finish(self, is_ok: bool, lost: Option<Error>) -> impl Future<Output = Result<(), Error>> + Send {
        // `is_ok` says whether the work returned `Ok`, and `lost` is set if the lock was lost during the work. If the
        // run has failed, or its mark is already written, only release the lock.
        if !is_ok || lost.is_some() || self.is_mark_written {
            return self.guard.finish(is_ok, lost).boxed();
        }
        // The work has succeeded, so write the mark and release the lock in a background task. If that ran in the
        // caller's future, cancelling the caller would release the lock without the mark, and another replica would run
        // the job again.
        //
        // The caller gets the error `shut_down` if the runtime shuts down, and drops that task.
        let shut_down = self.guard.lost_error(LossReason::KeeperClosed);
        let (core, (caller, finished)) = (Arc::clone(self.guard.core()), oneshot::channel());
        core.spawn_mark_write(
            self.write_mark_and_release()
                .map(|result| drop(caller.send(result)))
                .boxed(),
        );
        finished.map(|result| result.unwrap_or(Err(shut_down))).boxed()
    }
}
