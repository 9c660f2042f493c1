//! The read-write lock.

mod guard;

pub use guard::{RwLockReadGuard, RwLockWriteGuard};

use super::options::{Options, hold_options};
use crate::engine::{READER, WRITER};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::object::options::QueueRef;

/// A distributed lock for any number of readers or one writer.
///
/// All processes that use the same deployment and name share the lock, including users of Redisson's `RReadWriteLock`.
///
/// A handle is cheap to clone, and each clone has its own options. Each reader has its own lease. A crashed reader
/// blocks writers only until that lease expires, and no holder shortens the lease of another.
///
/// # Fairness
/// Among Lockkeeper clients, neither readers nor writers can starve:
///
/// - While a writer waits, new readers wait too and [`try_read`](Self::try_read) fails, as with tokio's `RwLock`. The
///   writer's queue entry expires two seconds after its process last refreshed it.
/// - A reader that has waited for more than a second goes before all writers once the lock is free. If a writer is
///   faster anyway, the other writers pause once for 50 ms after its release. All such readers then acquire the lock
///   together.
///
/// A writer thus waits for the current readers, and for at most one batch of long-waiting readers. A reader waits for
/// the current holders, and for at most two more writers. Redisson clients ignore these rules and acquire the lock
/// whenever they can. Lockkeeper clients wait for them as for any holder.
///
/// On **etcd and ZooKeeper**, readers and writers instead share one queue, and are served in its order. The writers
/// of one process join it one at a time. A crashed caller keeps its position until its session's
/// [timeout](crate::guide::consensus#sessions).
///
/// # What it promises
/// A writer never overlaps with another holder before their deadlines, under the same conditions as for
/// [`Mutex`](crate::Mutex). Only writers get a fencing token. After a **failover** to a replica that had not received a
/// grant, a writer can overlap with other holders. That cannot happen on etcd and ZooKeeper.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// let keeper = lockkeeper::Keeper::embedded();
/// let prices = keeper.rwlock("prices");
/// let (one, another) = (prices.read().await?, prices.read().await?);
/// assert!(prices.try_write().await.is_err());
/// one.unlock().await?;
/// another.unlock().await?;
///
/// let writer = prices.write().await?;
/// let fence = writer.token();
/// let reader = writer.downgrade().await?; // no other writer in between
/// # let _ = fence;
/// reader.unlock().await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is locked"]
pub struct RwLock {
    pub(crate) options: Options,
    pub(crate) readers: QueueRef,
    pub(crate) writers: QueueRef,
}

impl Keeper {
    /// Returns a handle to the read-write lock `name`.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let reader = keeper.rwlock("prices").read().await?;
    /// assert!(keeper.rwlock("prices").try_write().await.is_err());
    /// # drop(reader); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn rwlock(&self, name: impl AsRef<str>) -> RwLock {
        let readers = QueueRef::new(self, &READER, name.as_ref());
        RwLock {
            options: Options::default(),
            writers: readers.with_spec(&WRITER),
            readers,
        }
    }
}

impl RwLock {
    hold_options!();

    /// Acquires a read lock, waiting while a writer holds or awaits the lock.
    ///
    /// This is not re-entrant: a second call in the same task is a second reader. If a writer started waiting between
    /// the two calls, they deadlock. Use a [scope](crate::Scope) to re-enter the first hold instead.
    ///
    /// # Errors
    /// - [`Error::TimedOut`] if the [wait limit](Self::wait) is reached, or [`Error::Busy`] if that limit is zero.
    /// - [`Error::Unreachable`] if the server does not reply within the wait limit, or without a limit within
    ///   [`unreachable_after`](crate::KeeperBuilder::unreachable_after) (10 seconds by default).
    /// - [`Error::WrongKind`] if the key holds another kind of object.
    /// - [`Error::Refused`] if the server replies with an error.
    /// - [`Error::Invalid`] for the name or the lease, before any request is sent.
    ///
    /// A mutex of the same name counts as another kind of object.
    ///
    /// # Cancelling
    /// The caller stops waiting. A late grant is released in the background.
    ///
    /// # Failover
    /// The call keeps waiting on the new master or leader. See [the type's promises](Self#what-it-promises) for the
    /// effect on a held lock.
    pub async fn read(&self) -> Result<RwLockReadGuard, Error> {
        let request = self.options.waiting()?;
        Ok(RwLockReadGuard(self.readers.get()?.acquire(&request).await?))
    }

    /// Makes one attempt to acquire a read lock, without waiting for writers.
    ///
    /// # Errors
    /// [`Error::Busy`] if a writer holds or awaits the lock, and the other errors of [`read`](Self::read). An
    /// unreachable server is never reported as busy.
    ///
    /// # Cancelling
    /// A late grant is released in the background.
    pub async fn try_read(&self) -> Result<RwLockReadGuard, Error> {
        let request = self.options.trying()?;
        Ok(RwLockReadGuard(self.readers.get()?.acquire(&request).await?))
    }

    /// Acquires the write lock, waiting until there are no other holders.
    ///
    /// The waiting writers of one process form a queue. Redis keeps no order between processes.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    ///
    /// # Cancelling
    /// The writer leaves the queue, which unblocks the readers behind it. A late grant is released in the background.
    ///
    /// # Failover
    /// The call keeps waiting on the new master or leader. See [the type's promises](Self#what-it-promises) for the
    /// effect on a held lock.
    pub async fn write(&self) -> Result<RwLockWriteGuard, Error> {
        let request = self.options.waiting()?;
        Ok(RwLockWriteGuard(self.writers.get()?.acquire(&request).await?))
    }

    /// Makes one attempt to acquire the write lock, without waiting for other holders.
    ///
    /// # Errors
    /// [`Error::Busy`] if the lock is held or long-waiting readers go first, and the other errors of
    /// [`write`](Self::write).
    ///
    /// # Cancelling
    /// A late grant is released in the background.
    pub async fn try_write(&self) -> Result<RwLockWriteGuard, Error> {
        let request = self.options.trying()?;
        Ok(RwLockWriteGuard(self.writers.get()?.acquire(&request).await?))
    }
}
