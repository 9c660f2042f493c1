//! The guard of a job lock.

use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// A run of a [`JobLock`](crate::JobLock) in progress. Dropping the guard ends the run.
///
/// [`unlock`](Self::unlock) returns [`Unlocked::Cooldown`] if the [minimum interval](crate::JobLock::at_least) has not
/// passed yet. **Dropping** starts the same cooldown in the background. It never blocks or panics, and needs no
/// runtime.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, Unlocked};
/// use std::time::Duration;
///
/// let keeper = Keeper::embedded();
/// let hourly = keeper.job_lock("send-reminders").at_least(Duration::from_secs(55 * 60));
/// let run = hourly.try_start().await?.expect("the first run");
/// assert_eq!(run.unlock().await?, Unlocked::Cooldown);
/// assert!(hourly.try_start().await?.is_none());
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "the run ends at once if the guard is unused"]
pub struct JobLockGuard(pub(crate) Arc<GuardInner>);

hold_methods!(JobLockGuard);

impl JobLockGuard {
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

    /// The fencing token. Send it with every write to the protected resource.
    #[must_use]
    pub fn token(&self) -> Token {
        self.0.token
    }
}
