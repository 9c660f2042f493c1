use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::service::guard::GuardInner;
use crate::service::release::Unlocked;

/// A run of a [`JobLock`](crate::JobLock) that has begun. It ends when this value is given up.
///
/// [`unlock`](Self::unlock) ends it and is told [`Unlocked::Cooldown`] if the least time is not over yet. **Dropping** it does the
/// same in the background: it never blocks, never panics, needs no runtime, and never frees the name before its time.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, Unlocked};
/// use std::time::Duration;
///
/// let keeper = Keeper::embedded();
/// let hourly = keeper.job_lock("send-reminders").at_least(Duration::from_secs(55 * 60));
/// let run = hourly.try_start().await?.expect("nobody else is here");
/// assert_eq!(run.unlock().await?, Unlocked::Cooldown);
/// assert!(hourly.try_start().await?.is_none());
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "a guard that is not kept ends the run at once"]
pub struct JobLockGuard(pub(crate) Arc<GuardInner>);

hold_methods!(JobLockGuard);

impl JobLockGuard {
    /// Takes the run back, as if it had not begun: the name is free at once, and somebody else may begin in this period. For work
    /// that turned out not to be possible here.
    ///
    /// # Errors
    /// Those of [`unlock`](Self::unlock).
    ///
    /// # Cancelling
    /// The release goes on in the background.
    pub async fn abandon(self) -> Result<Unlocked, Error> {
        self.0.hold.skip_cooldown();
        self.unlock().await
    }

    /// The fencing token of this run: send it along with every write.
    #[must_use]
    pub fn token(&self) -> Token {
        self.0.token
    }
}
