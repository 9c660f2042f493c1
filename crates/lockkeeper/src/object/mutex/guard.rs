//! The guard of a mutex.

use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// An exclusive hold on one name. Dropping the guard releases it.
///
/// It is the guard of a [`Mutex`](crate::Mutex), of a run of a [`JobLock`](crate::JobLock), and of the leader of an
/// [`Election`](crate::Election).
///
/// The guard owns the lock, and is not tied to a thread or task. You can send it to another task and release it there.
///
/// **Dropping** never blocks or panics, and needs no runtime. The lock is handed off to the next local waiter or
/// released in the background. To wait for the release, call [`unlock`](Self::unlock). If the process exits right after
/// the drop, the lock may stay held until its lease expires. [`Keeper::close`](crate::Keeper::close) prevents that.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, Unlocked};
///
/// let guard = Keeper::embedded().mutex("order:1001").lock().await?;
/// assert_eq!(guard.state(), HoldState::Held);
/// assert_eq!(guard.unlock().await?, Unlocked::Freed);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "the lock is released at once if the guard is unused"]
pub struct MutexGuard(pub(crate) Arc<GuardInner>);

hold_methods!(MutexGuard);

impl MutexGuard {
    /// The fencing token. Send it with every write to the protected resource. For a leader, it is the term.
    #[must_use]
    pub fn token(&self) -> Token {
        self.0.token
    }

    /// Ends the run of a [`JobLock`](crate::JobLock) and revokes its period, so another process can start at once.
    ///
    /// Use this if the job turns out to be impossible in this process. If the hold is already lost, the period is
    /// revoked in the background. Other holds have no period, so there it is the same as [`unlock`](Self::unlock).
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
