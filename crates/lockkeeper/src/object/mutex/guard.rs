//! The guard of a mutex.

use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// A held [`Mutex`](crate::Mutex). Dropping the guard releases the lock.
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
    /// The fencing token. Send it with every write to the protected resource.
    #[must_use]
    pub fn token(&self) -> Token {
        self.0.token
    }
}
