use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::service::guard::GuardInner;
use crate::service::hold::HoldState;
use crate::service::release::Unlocked;

/// The value that the holder of a [`Mutex`](crate::Mutex) has in hand. Giving it up frees the lock.
///
/// Ownership belongs to this value, never to a thread or a task: it may be sent to another task and given up there.
///
/// **Dropping** it never blocks, never panics and needs no runtime: the lock passes to the next local waiter, or is freed
/// in the background. The release on the server is therefore not immediate; where that matters, call
/// [`unlock`](Self::unlock). If the process ends right after the drop, the lease may have to run out (see
/// [`Keeper::close`](crate::Keeper::close)).
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{HoldState, Keeper, Unlocked};
///
/// let guard = Keeper::embedded().mutex("order:1001").lock().await?;
/// assert_eq!(guard.state(), HoldState::Held);
/// assert_eq!(guard.unlock().await?, Unlocked::Freed);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "a guard that is not kept frees the lock at once"]
pub struct MutexGuard(pub(crate) Arc<GuardInner>);

hold_methods!(MutexGuard);

impl MutexGuard {
    /// The fencing token of this turn: send it along with every write to what the lock protects.
    #[must_use]
    pub fn token(&self) -> Token {
        self.0.token
    }

    /// Another guard of the same hold, at no cost: the lock is freed when the last of them is given up.
    ///
    /// # Errors
    /// [`Error::Lost`] if the hold is lost. Into a doubtful hold one may re-enter; its state tells.
    pub fn reenter(&self) -> Result<Self, Error> {
        match self.state() {
            HoldState::Lost(reason) => Err(Error::Lost(reason)),
            _ => Ok(Self(Arc::clone(&self.0))),
        }
    }
}
