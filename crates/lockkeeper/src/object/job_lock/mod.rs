mod guard;

use std::time::Duration;

pub use guard::JobLockGuard;

use futures_util::future::BoxFuture;

use super::guard::{RunOutcome, run_under};
use super::options::{Options, lease_options};
use super::queue_ref::QueueRef;
use crate::base::lease::Lease;
use crate::engine::{JOB_LOCK, Layout, job_lock_in};
use crate::error::{Error, LeaseError};
use crate::keeper::Keeper;
use crate::object::hold_handle::HoldHandle;

/// The longest least time: beyond it a name that rests is forgotten.
const MAX_COOLDOWN: Duration = Duration::from_secs(400 * 24 * 60 * 60);

/// Work that is done at most once in a period, however many processes try: a scheduled job of a fleet.
///
/// Who comes while another is at work, or before the [least time](Self::at_least) since that one began is over, is told `None`:
/// somebody else does it in this period, and that is no error.
///
/// - [`at_least`](Self::at_least): after a run has begun, nobody else begins before so much time has passed, however short the
///   run was. The server's clock alone decides, so clocks of the fleet that differ make no second run.
/// - [`at_most`](Self::at_most): a run whose process dies keeps the others out no longer than this. Without it the lease is a
///   renewed one of 30 seconds, as of any lock: then a run may take as long as it needs, and one that dies costs 30 seconds.
///
/// It is an ordinary mutex on the server, and a [`Mutex`](crate::Mutex) of the same name excludes it and is excluded. When the
/// work ends early, whether by [`unlock`](JobLockGuard::unlock), by a dropped guard, or since the hold was lost by its deadline,
/// the key stays for the rest of the least time, held by nobody: [`Inspection::cooldown`](crate::Inspection::cooldown) tells.
/// [`Mutex::force_unlock`](crate::Mutex::force_unlock) ends that early.
///
/// # What it promises
/// Nobody else begins within the least time, as long as the server neither loses data nor steps its clock and the process lives
/// until its run has ended. If the process dies, or cannot reach the server, before it could say that the run has ended, the
/// lease decides: where not even then a second run may begin within the period, set `at_most` no shorter than `at_least`. On a
/// **failover** to a replica that had not heard of the run, another one may begin.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use std::time::Duration;
///
/// let keeper = lockkeeper::Keeper::embedded();
/// let hourly = keeper
///     .job_lock("send-reminders")
///     .at_least(Duration::from_secs(55 * 60))
///     .at_most(Duration::from_secs(10 * 60));
/// match hourly.run(|_| async { /* send them */ }).await? {
///     Some(outcome) => assert!(outcome.lost.is_none()),
///     None => println!("somebody else does it this hour"),
/// }
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until a run is started"]
pub struct JobLock {
    options: Options,
    min_interval: Duration,
    queue: QueueRef,
}

impl Keeper {
    /// The run of this name that is made at most once in a period, however many processes try: a scheduled job of a fleet.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::time::Duration;
    ///
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let nightly = keeper.job_lock("nightly-report").at_least(Duration::from_secs(20 * 3600));
    /// assert!(nightly.run(|_| async { "written" }).await?.is_some());
    /// assert!(nightly.run(|_| async { "twice" }).await?.is_none());
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn job_lock(&self, name: impl AsRef<str>) -> JobLock {
        JobLock {
            options: Options::default(),
            min_interval: Duration::ZERO,
            queue: QueueRef::new(self, &JOB_LOCK, name.as_ref()),
        }
    }
}

impl JobLock {
    /// Sets how long after a run has begun nobody else may begin; by default not longer than the run itself. At most 400 days.
    pub const fn at_least(mut self, min_interval: Duration) -> Self {
        self.min_interval = min_interval;
        self
    }

    /// Sets how long a run may take, and so how long one that dies keeps others out: short for a fixed
    /// [`lease`](Self::lease). A run that is still at work then is told, before the lease ends, that it has lost its hold.
    pub const fn at_most(self, max_duration: Duration) -> Self {
        self.lease(Lease::fixed(max_duration))
    }

    lease_options!();

    /// Sets how long a call waits for its turn, be it for the end of another's run or of the least time; by default not at all.
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.options.wait = Some(wait);
        self
    }

    /// Sets the layout on the server, as [`Mutex::layout`](crate::Mutex::layout) does.
    pub fn layout(mut self, layout: Layout) -> Self {
        self.queue = self.queue.with_spec(job_lock_in(layout));
        self
    }

    /// Begins a run; `None` if somebody else is at work, or has been in this period. The run lasts until the guard is given up.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the server did not answer: that says nothing about others' runs. [`Error::WrongKind`] if the key
    /// is something else; [`Error::Refused`]; and [`Error::Name`] or [`Error::Lease`], which stands for a bad least time too,
    /// before anything is sent.
    ///
    /// # Cancelling
    /// A grant that comes all the same is given back in the background, and counts as no run.
    pub async fn try_start(&self) -> Result<Option<JobLockGuard>, Error> {
        self.acquire().await
    }

    fn acquire(&self) -> BoxFuture<'_, Result<Option<JobLockGuard>, Error>> {
        Box::pin(async move {
            if self.min_interval > MAX_COOLDOWN {
                return Err(Error::Lease(LeaseError::TooLong {
                    lease: self.min_interval,
                    max: MAX_COOLDOWN,
                }));
            }
            let request = match self.options.wait {
                Some(_) => self.options.waiting()?,
                None => self.options.trying()?,
            };
            match self.queue.get()?.acquire(&request).await {
                Ok(inner) => {
                    inner.hold.set_cooldown(self.min_interval);
                    Ok(Some(JobLockGuard(inner)))
                }
                Err(error) if error.is_contention() => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Runs `work`, unless somebody else is at work or has been in this period: then it is `None`, and the work was not started.
    ///
    /// The work is cancelled when the hold is lost; see [`Mutex::run`](crate::Mutex::run), which this is like.
    ///
    /// # Errors
    /// Those of [`try_start`](Self::try_start), if the work was not started.
    ///
    /// # Cancelling
    /// Dropping the future drops the work. The rest of the least time is kept all the same.
    pub async fn run<F: Future>(
        &self,
        work: impl FnOnce(HoldHandle) -> F,
    ) -> Result<Option<RunOutcome<F::Output>>, Error> {
        match self.try_start().await? {
            Some(guard) => Ok(Some(run_under(guard.0, work).await)),
            None => Ok(None),
        }
    }
}
