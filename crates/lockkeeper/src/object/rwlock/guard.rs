use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::base::token::Token;
use crate::engine::{READER, WRITER};
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::object::queue_ref::sibling;
use crate::service::guard::GuardInner;
use crate::service::release::Unlocked;

/// The value that a reader of a [`RwLock`](crate::RwLock) has in hand. Giving it up ends the read hold.
///
/// What [`MutexGuard`](crate::MutexGuard) says of ownership and of dropping holds here too.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{HoldState, Keeper, Unlocked};
///
/// let guard = Keeper::embedded().rwlock("prices").read().await?;
/// assert_eq!(guard.state(), HoldState::Held);
/// assert_eq!(guard.unlock().await?, Unlocked::Freed);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "a guard that is not kept frees the lock at once"]
pub struct RwLockReadGuard(pub(crate) Arc<GuardInner>);

hold_methods!(RwLockReadGuard);

impl RwLockReadGuard {
    /// Makes the only reader the writer, in one step: nobody else wrote since the read lock was taken. It never waits, so that
    /// two readers who both try cannot block each other; both are refused. The write hold begins with the whole lease again, and with a
    /// fencing token of its own.
    ///
    /// A guard taken inside of a write guard (by [scope](crate::Keeper::scope) or thread) is a write guard at once.
    ///
    /// # Errors
    /// [`Error::OtherReaders`] with others beside it, and [`Error::SharedHold`] if other guards share the hold: the guard that is
    /// given back still reads. [`Error::Lost`] if the hold is or turns out to be lost. With [`Error::Unreachable`] or
    /// [`Error::Refused`] the guard's [`state`](Self::state) tells: held if the step was certainly not done, lost if it may have
    /// been; then clean-up ends both the read and the write hold.
    ///
    /// # Cancelling
    /// The guard is given up, and clean-up ends whichever hold there is.
    ///
    /// # Failover
    /// As for any write hold: see [`RwLock`](crate::RwLock).
    ///
    /// ```
    /// # async fn example() -> Result<(), lockkeeper::Error> {
    /// # use lockkeeper::{Error, Keeper};
    /// let prices = Keeper::embedded().rwlock("prices");
    /// let (one, another) = (prices.read().await?, prices.read().await?);
    /// let (one, error) = one.try_upgrade().await.unwrap_err();
    /// assert!(matches!(error, Error::OtherReaders { .. }));
    /// another.unlock().await?;
    /// let writer = one.try_upgrade().await.map_err(|(_, error)| error)?;
    /// # drop(writer); Ok(()) }
    /// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
    /// ```
    pub async fn try_upgrade(self) -> Result<RwLockWriteGuard, (Self, Error)> {
        self.into_writer().await
    }

    fn into_writer(self) -> BoxFuture<'static, Result<RwLockWriteGuard, (Self, Error)>> {
        Box::pin(async move {
            let queue = Arc::clone(&self.0.queue);
            if queue.target.spec == &WRITER {
                return Ok(RwLockWriteGuard(self.0));
            }
            let writing = sibling(&queue, &WRITER);
            match queue.upgrade(self.0, &writing).await {
                Ok(inner) => Ok(RwLockWriteGuard(inner)),
                Err((inner, error)) => Err((Self(inner), error)),
            }
        })
    }
}

/// The value that the writer of a [`RwLock`](crate::RwLock) has in hand. Giving it up ends the write hold and wakes all who wait.
///
/// What [`MutexGuard`](crate::MutexGuard) says of ownership and of dropping holds here too.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, Unlocked};
///
/// let guard = Keeper::embedded().rwlock("prices").write().await?;
/// assert!(guard.token().get() > 0);
/// assert_eq!(guard.unlock().await?, Unlocked::Freed);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "a guard that is not kept frees the lock at once"]
pub struct RwLockWriteGuard(pub(crate) Arc<GuardInner>);

hold_methods!(RwLockWriteGuard);

impl RwLockWriteGuard {
    /// The fencing token: send it along with every write to what the lock protects.
    #[must_use]
    pub fn token(&self) -> Token {
        self.0.token
    }

    /// Makes the writer a reader, in one step: nobody else writes in between, and readers who wait are woken.
    ///
    /// The read hold has the lease with which the write lock was taken, and lasts on the server no less than the write hold would
    /// have.
    ///
    /// # Errors
    /// Whatever goes wrong, the write hold is given up. [`Error::Lost`] if it is lost; [`Error::NotHeld`] if the server has no
    /// record of it; [`Error::SharedHold`] if other guards share the hold, which those then keep; [`Error::Unreachable`] or
    /// [`Error::Refused`] if the step was not confirmed: clean-up then ends whichever hold there is.
    ///
    /// # Cancelling
    /// The guard is given up, and clean-up ends whichever hold there is.
    ///
    /// # Failover
    /// As for any hold: see [`RwLock`](crate::RwLock).
    pub async fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        self.into_reader().await
    }

    fn into_reader(self) -> BoxFuture<'static, Result<RwLockReadGuard, Error>> {
        Box::pin(async move {
            let queue = Arc::clone(&self.0.queue);
            let reading = sibling(&queue, &READER);
            queue.downgrade(self.0, &reading).await.map(RwLockReadGuard)
        })
    }
}
