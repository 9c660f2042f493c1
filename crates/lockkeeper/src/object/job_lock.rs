//! The job lock.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::guard_methods::hold_methods;
use super::options::{Options, QueueRef, lease_options};
use crate::base::lease::{Lease, too_long};
use crate::base::limits::{Backoff, NO_REPLY_AFTER, Patience};
use crate::engine::{Layout, job_lock_in};
use crate::error::{Effect, Error};
use crate::keeper::Keeper;
use crate::service::attempt::{Budget, Request};
use crate::service::hold::Unlocked;
use crate::service::wait_queue::{GuardInner, WaitQueue};

/// The upper limit of [`JobLock::at_least`].
const MAX_COOLDOWN: Duration = Duration::from_secs(400 * 24 * 60 * 60);

/// A lock that runs a scheduled job at most once per period, across processes.
///
/// A caller skips the job while another run is in progress, or if the last run started too recently. This is not an
/// error: another process has done the job for this period.
///
/// - [`at_least`](Self::at_least) is the *period*: the minimum interval between the starts of two runs. The server
///   stores it before the caller gets its guard, so it does not depend on how the run ends.
/// - [`at_most`](Self::at_most) limits how long a run holds the lock. Without it, the usual renewed lease applies, and
///   a run may take any time. A crashed run blocks others until both its period and its lease have ended.
///
/// On the server it is an ordinary mutex, so it and a [`Mutex`](crate::Mutex) of the same name exclude each other.
/// After a short run, the name stays reserved without a holder for the rest of the period.
/// [`Inspection::cooldown`](crate::Inspection::cooldown) shows this *cooldown*, and
/// [`Keeper::force_unlock`](crate::Keeper::force_unlock) ends it early. On Redis, a crashed run is shown as the holder
/// for that time.
///
/// # What it promises
/// No other run starts within the period, provided that the server neither loses data nor steps its clock. Only
/// [`abandon`](JobGuard::abandon) and a forced unlock end it early. The period is measured on the server's clock,
/// so skewed client clocks cannot cause a second run. After a **failover** to a replica that had not received the
/// grant, another run may start.
///
/// On **PostgreSQL**, a run and its period survive a restart, and a [safe failover](crate::guide::postgres#when-the-server-fails). On **etcd and
/// ZooKeeper**, they survive the loss of any minority of the members. On all three, a crashed run keeps the lock for
/// its [lease](crate::guide::consensus#sessions).
///
/// **etcd** restarts its timers with each election or restart. After one, a period ends two seconds late by the
/// clients' wall clocks, so these must agree to within two seconds.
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
/// match hourly.run(async |_hold| Ok::<_, lockkeeper::Error>(12)).await? {
///     Some(count) => println!("sent {count} reminders"),
///     None => println!("another process ran the job this hour"),
/// }
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until a run is started"]
pub struct JobLock {
    options: Options,
    queue: QueueRef,
}

/// Whether [`JobLock::try_start`] got the run.
///
/// The run lasts only as long as its guard, so take the guard out of this value and keep it during the work.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkeeper::{JobRun, Keeper};
///
/// if let JobRun::Started(guard) = Keeper::embedded().job_lock("import").try_start().await? {
///     // ... the work ...
///     guard.unlock().await?;
/// }
/// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
/// ```
#[derive(Debug)]
#[must_use = "the run ends at once if its guard is unused"]
pub enum JobRun {
    /// This caller got the run.
    Started(JobGuard),
    /// Another run is in progress, or its cooldown has not ended.
    Skipped,
}

/// A run of a [`JobLock`]. Dropping the guard ends the run, and the cooldown follows.
///
/// Ownership and dropping work as for [`MutexGuard`](crate::MutexGuard). [`JobRun`] has an example.
#[must_use = "the run ends at once if the guard is unused"]
pub struct JobGuard(Arc<GuardInner>);

hold_methods!(exclusive JobGuard);

impl JobGuard {
    /// Ends the run and revokes its period, so another process can start at once.
    ///
    /// Use this if the job turns out to be impossible in this process. If the hold is already lost, the period is
    /// revoked in the background.
    ///
    /// # Errors
    /// The errors of [`unlock`](Self::unlock).
    ///
    /// # Cancelling
    /// The release continues in the background.
    pub async fn abandon(self) -> Result<Unlocked, Error> {
        self.0.hold.keep_period(false);
        self.unlock().await
    }
}

impl Keeper {
    /// Returns a handle to the job lock `name`, for a job that runs at most once per period.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::time::Duration;
    ///
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let nightly = keeper.job_lock("nightly-report").at_least(Duration::from_secs(20 * 3600));
    /// let report = async |_hold| Ok::<_, lockkeeper::Error>("written");
    /// assert_eq!(nightly.run(report).await?, Some("written"));
    /// assert_eq!(nightly.run(report).await?, None);
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn job_lock(&self, name: impl AsRef<str>) -> JobLock {
        JobLock {
            options: Options::default(),
            queue: QueueRef::new(self, job_lock_in(self.core.settings.layout), name.as_ref()),
        }
    }
}

impl JobLock {
    /// Sets the minimum interval between the starts of two runs, up to 400 days.
    ///
    /// By default, the next run may start as soon as the previous one ends.
    pub const fn at_least(mut self, min_interval: Duration) -> Self {
        self.options.period = min_interval;
        self
    }

    /// Sets how long a run may take.
    ///
    /// This is shorthand for a fixed [`lease`](Self::lease). A run that takes too long loses its hold before the lease
    /// expires.
    pub const fn at_most(self, max_duration: Duration) -> Self {
        self.lease(Lease::fixed(max_duration))
    }

    lease_options!();

    /// Sets how long a call waits for another run or a cooldown to end. By default it does not wait.
    ///
    /// This also replaces the time limit for [retries](Self::try_start). Zero allows a single attempt.
    pub const fn max_wait(mut self, wait: Duration) -> Self {
        self.options.wait = Some(wait);
        self
    }

    /// Sets the layout on the server, as [`Mutex::layout`](crate::Mutex::layout) does.
    pub fn layout(mut self, layout: Layout) -> Self {
        self.queue = self.queue.with_spec(job_lock_in(layout));
        self
    }

    /// Starts a run, which lasts until the guard is released.
    ///
    /// Returns [`JobRun::Skipped`] if another run is in progress or its cooldown has not ended.
    ///
    /// Releasing or dropping the guard starts the cooldown, for which [`unlock`](JobGuard::unlock) returns
    /// [`Unlocked::Cooldown`]. [`abandon`](JobGuard::abandon) ends the run without one.
    ///
    /// # Retries
    /// A short outage should not cost the job its period, so the call repeats its request after a transient error. It
    /// stops after [`unreachable_after`](crate::KeeperBuilder::unreachable_after), ten seconds by default, or after the
    /// period if that is shorter. The call always gets the usual time for one reply.
    ///
    /// # Errors
    /// - [`Error::Unreachable`] if the server does not reply. This says nothing about other runs.
    /// - [`Error::WrongKind`] if the key holds another kind of object.
    /// - [`Error::Refused`] if the server replies with an error.
    /// - [`Error::Invalid`] for the name, the lease or `at_least`, before any request is sent.
    ///
    /// # Cancelling
    /// A late grant is revoked in the background, together with its period. Until then, other callers may skip the
    /// job. The period stays if the process exits before the server has replied.
    pub async fn try_start(&self) -> Result<JobRun, Error> {
        self.acquire().await
    }

    #[inline]
    fn acquire(&self) -> BoxFuture<'_, Result<JobRun, Error>> {
        Box::pin(async move {
            if self.options.period > MAX_COOLDOWN {
                return Err(too_long(self.options.period, MAX_COOLDOWN));
            }
            let queue = self.queue.get()?;
            let acquired = if self.options.wait.is_some() || self.options.period.is_zero() {
                let budget = Budget::of_wait(Some(self.options.wait.unwrap_or_default()));
                queue.acquire(&self.options.request(budget)?).await
            } else {
                try_through_outage(queue, &self.options.trying()?).await
            };
            match acquired {
                Ok(inner) => {
                    inner.hold.keep_period(true);
                    // A keeper that closed just before may have revoked the period, so this run must not start.
                    (inner.core().check_open()).inspect_err(|_| inner.hold.keep_period(false))?;
                    Ok(JobRun::Started(JobGuard(inner)))
                }
                Err(error) if error.is_contention() => Ok(JobRun::Skipped),
                Err(error) => Err(error),
            }
        })
    }
}

/// A try that outlasts a short outage, because no machine comes back before the job's next period.
async fn try_through_outage(queue: &Arc<WaitQueue>, request: &Request) -> Result<Arc<GuardInner>, Error> {
    let (core, settings) = (&queue.core, &queue.core.settings);
    let started = core.now();
    let limit = settings.unreachable_after.min(request.spec.period);
    let end = started.plus(limit.max(settings.response_limit));
    let mut backoff = Backoff::new();
    let mut refusal = None;
    let mut in_doubt = None;
    loop {
        let asked = core.now();
        let mut result = queue.acquire_with(request, Patience::until(end, asked)).await;
        // The caller must hear of a possible grant, even if the later tries have no effect.
        if let Err(Error::Unreachable { effect, .. } | Error::Refused { effect, .. }) = &mut result
            && in_doubt.is_some()
        {
            *effect = Effect::Possible;
        }
        let was_slow = core.now().since(started) > NO_REPLY_AFTER;
        match &result {
            // A refusal without an end may come from a machine that this one's slow attempt has just refused.
            Err(busy @ Error::Busy { time_left: None, .. }) if was_slow => refusal = Some(busy.clone()),
            Err(error) if error.is_retryable() && !error.is_contention() => {
                // An earlier refusal stands only if this try was cut short.
                refusal.take_if(|_| core.now().since(asked) >= settings.response_limit);
                // The last try may end as `TimedOut`, which cannot report an effect.
                if error.effect() == Effect::Possible {
                    in_doubt = Some(error.clone());
                }
            }
            _ => return result,
        }
        core.sleep_until(core.now().plus(backoff.next()).min(end)).await;
        if core.now() >= end {
            return refusal.or(in_doubt).map_or(result, Err);
        }
    }
}
