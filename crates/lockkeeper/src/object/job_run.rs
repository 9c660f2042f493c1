//! What the work of a scheduled job receives.

use std::sync::Weak;
use std::time::{Duration, SystemTime};

use super::hold_view::HoldView;
use crate::base::schedule::length;
use crate::service::job::{CountedTry, StartedJob};

/// One run of a job, which a [`Job`](crate::Job) passes to its work.
#[derive(Clone, Debug)]
pub struct JobRun {
    due: SystemTime,
    lateness: Duration,
    try_number: u32,
    counted: Weak<CountedTry>,
    hold: HoldView,
}

impl JobRun {
    pub(super) fn of(started: &StartedJob) -> Self {
        Self {
            due: started.due,
            lateness: length(&(started.due..started.guard().core().wall_time())),
            try_number: started.try_number,
            counted: started.counted_try(),
            hold: HoldView::of(started.guard()),
        }
    }

    /// The scheduled time of this run. It is [assigned](crate::Job#scheduled-times) when the call starts, and does not
    /// change while the call waits for the lock.
    #[must_use]
    pub const fn due(&self) -> SystemTime {
        self.due
    }

    /// How long after its [scheduled time](Self::due) this try began, or zero if it began early. For a retry,
    /// that includes the earlier tries and their pauses.
    ///
    /// Unlike `due().elapsed()`, it follows the keeper's clock, so it is also right in tests with virtual time.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// use std::time::Duration;
    ///
    /// let clock = lockkeeper::ManualClock::new();
    /// let keeper = lockkeeper::Keeper::builder().clock(clock.clone()).embedded();
    /// let job = keeper.job("lock:report").once_per(Duration::from_hours(1));
    /// clock.advance(Duration::from_mins(65)).await;
    /// let lateness = job.run(async |run| Ok::<_, lockkeeper::Error>(run.lateness())).await?;
    /// assert_eq!(lateness, Some(Duration::from_mins(5)));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub const fn lateness(&self) -> Duration {
        self.lateness
    }

    /// Which try of its scheduled time this is, counted from 1 on all replicas together.
    ///
    /// It can exceed [`Job::tries`](crate::Job::tries), as when a single call adds one, or a deployment has returned one.
    #[must_use]
    pub const fn try_number(&self) -> u32 {
        self.try_number
    }

    /// The view of the job's lock, with its fencing token.
    #[must_use]
    pub const fn hold(&self) -> &HoldView {
        &self.hold
    }

    /// Keeps this try from counting as failed. The work calls it before it returns an error that a shutdown has caused.
    ///
    /// **Unstable:** public only for the CLI.
    ///
    /// # Errors
    /// Why the try may stay counted.
    #[doc(hidden)]
    pub async fn return_try(&self) -> Result<(), String> {
        match self.counted.upgrade() {
            Some(counted) => counted.give_back().await,
            None => Ok(()),
        }
    }
}
