//! The guards of a read-write lock, with upgrade and downgrade.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::base::token::Token;
use crate::engine::{READER, WRITER};
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::object::options::sibling;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// A held read lock of a [`RwLock`](crate::RwLock). Dropping the guard releases it.
///
/// Ownership and dropping work as for [`MutexGuard`](crate::MutexGuard).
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
#[must_use = "the lock is released at once if the guard is unused"]
pub struct RwLockReadGuard(pub(crate) Arc<GuardInner>);

hold_methods!(RwLockReadGuard);

impl RwLockReadGuard {
    /// Atomically upgrades to the write lock if there is no other reader.
    ///
    /// On success, no other writer has held the lock since the read lock was acquired. The call never waits, so two
    /// upgrading readers both fail instead of deadlocking. The write lock starts with a full lease and a new fencing
    /// token.
    ///
    /// A read guard that re-entered a write lock (in a [scope](crate::Scope) or thread) upgrades at once.
    ///
    /// # Errors
    /// The read guard is returned with the error.
    ///
    /// - [`Error::Busy`] if there are other readers, or [`Error::Invalid`] if other guards share the hold.
    ///   The read lock is still held. On etcd and ZooKeeper, waiting readers count too.
    /// - [`Error::Lost`] if the hold is lost.
    /// - [`Error::Unreachable`] or [`Error::Refused`]. The guard's [`state`](Self::state) is held if the upgrade
    ///   certainly did not happen. Otherwise it is lost, and both locks are released in the background.
    ///
    /// # Cancelling
    /// The guard is dropped. The read or write lock, whichever is held, is released in the background.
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
    /// assert!(matches!(error, Error::Busy { .. }));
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
            if self.0.queue.target.spec == &WRITER {
                return Ok(RwLockWriteGuard(self.0));
            }
            let writing = sibling(&self.0.queue, &WRITER);
            match self.0.upgrade(&writing).await {
                Ok(inner) => Ok(RwLockWriteGuard(inner)),
                Err(error) => Err((self, error)),
            }
        })
    }
}

/// The held write lock of a [`RwLock`](crate::RwLock). Dropping the guard releases it and wakes all waiters.
///
/// Ownership and dropping work as for [`MutexGuard`](crate::MutexGuard).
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
#[must_use = "the lock is released at once if the guard is unused"]
pub struct RwLockWriteGuard(pub(crate) Arc<GuardInner>);

hold_methods!(RwLockWriteGuard);

impl RwLockWriteGuard {
    /// The fencing token. Send it with every write to the protected resource.
    #[must_use]
    pub fn token(&self) -> Token {
        self.0.token
    }

    /// Atomically downgrades to a read lock, and wakes the waiting readers.
    ///
    /// No other writer can acquire the lock in between.
    ///
    /// The read lock uses the write lock's lease, and expires no earlier than the write lock would have.
    ///
    /// # Errors
    /// The write guard is consumed in every case.
    ///
    /// - [`Error::Lost`] if the hold is lost, or the server has no record of it.
    /// - [`Error::Invalid`] if other guards share the hold. They keep the write lock.
    /// - [`Error::Unreachable`] or [`Error::Refused`] if the downgrade was not confirmed. Whichever lock is held is
    ///   then released in the background.
    ///
    /// # Cancelling
    /// The guard is dropped. The read or write lock, whichever is held, is released in the background.
    ///
    /// # Failover
    /// As for any hold: see [`RwLock`](crate::RwLock).
    pub async fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        self.into_reader().await
    }

    fn into_reader(self) -> BoxFuture<'static, Result<RwLockReadGuard, Error>> {
        Box::pin(async move {
            let reading = sibling(&self.0.queue, &READER);
            self.0.downgrade(&reading).await.map(RwLockReadGuard)
        })
    }
}
