//! The handle and the guard of the mutex, including its fenced, fair and spinning variants.
//!
//! All variants use the same handle type. They differ only in the `ObjectSpec` of their wait queue, or in their
//! options. A lock call builds a request from the options, and passes it to the wait queue (`service/wait_queue/`).

use std::sync::Arc;

use super::options::{Options, QueueRef, hold_options, name_method};
use crate::engine::{FAIR_MUTEX, FENCED_MUTEX, Layout, ObjectSpec, mutex_in};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::object::guard_methods::hold_methods;
use crate::service::hold::Unlocked;
use crate::service::operation::is_held;
use crate::service::wait_queue::GuardInner;
use crate::service::waiting::SPINNING;

/// A distributed lock that has one holder at a time.
///
/// All processes that use the same deployment, name and layout share the lock.
///
/// A handle is cheap to clone, and each clone has its own options. The waiters of one keeper are served in arrival
/// order, and can pass the lock on [without a request](crate::guide::mutexes#contention-and-fairness).
///
/// # What it promises
/// No other caller holds the lock before the guard's deadline, provided that the store does not
/// [lose it](crate::guide::failover#ways-to-lose-a-lock) and its clock does not jump. After a **failover** to a replica
/// that had not received the grant, for example, the lock can be granted twice. The guide says
/// [what each deployment survives](crate::guide::failover#promises-by-deployment).
///
/// After the deadline another caller may hold the lock. Code that can be paused must therefore send the guard's
/// [token](MutexGuard::token) with each write, and the resource must check it.
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, Lease};
/// use std::time::Duration;
///
/// let keeper = Keeper::embedded();
/// let lease = Lease::fixed(Duration::from_secs(10));
/// let mutex = keeper.mutex("lock:order:1001").lease(lease).max_wait(Duration::from_secs(5));
/// let guard = mutex.lock().await?;
/// assert!(mutex.try_lock().await.is_err());
/// guard.unlock().await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is locked"]
#[doc(alias("RLock", "getLock"))]
pub struct Mutex {
    pub(crate) options: Options,
    pub(crate) queue: QueueRef,
}

impl Keeper {
    /// Returns a handle to the mutex `name`.
    ///
    /// This sends no request and never fails. If the name is invalid, calls on the handle return the error.
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::new(self, mutex_in(self.core.settings.layout), name.as_ref())
    }

    /// Returns a handle to a mutex that shares its tokens with Redisson's `RFencedLock`.
    ///
    /// **You do not need this for fencing**, because every [`mutex`](Self::mutex) has fencing tokens. Use it only if a
    /// Java service locks the same name with `getFencedLock`, and both must draw their tokens from one sequence.
    ///
    /// The tokens are stored in Redisson's token key, which never expires. Each grant gets a higher token, whether
    /// Lockkeeper or Redisson acquires the lock, and however long the lock was unused. There is no local hand-off, so
    /// every acquisition sends a request.
    ///
    /// On a quorum, PostgreSQL, etcd and ZooKeeper, its calls fail with [`Error::Unsupported`]. Use the ordinary mutex
    /// there, which has fencing tokens too.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.redisson_fenced_mutex("lock:ledger").lock().await?;
    /// assert_eq!(keeper.inspect("lock:ledger").await?.token, Some(guard.token()));
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    #[doc(alias("RFencedLock", "getFencedLock"))]
    pub fn redisson_fenced_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::new(self, &FENCED_MUTEX, name.as_ref())
    }

    /// Returns a handle to a mutex that serves all processes in arrival order.
    ///
    /// On Redis, the queue is shared with Redisson's fair lock. On a quorum, its calls fail with
    /// [`Error::Unsupported`].
    ///
    /// A waiter keeps its position however long it waits, unless its process
    /// [stalls](crate::guide::limitations#waiting-on-redis) or misses its turn between two [polls](crate::Polling). A
    /// process that crashes while it waits delays the others by one [grace period](crate::KeeperBuilder::fair_grace),
    /// however many waiters it had. The grace period is how long the server waits for an unresponsive waiter whose turn
    /// has come. [`Mutex::try_lock`] does not jump the queue. There is no local hand-off, so every unlock sends a
    /// request.
    ///
    /// On PostgreSQL, etcd and ZooKeeper, a crashed waiter keeps its position until its
    /// [session](crate::guide::etcd_and_zookeeper#sessions) expires.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let counter = keeper.fair_mutex("lock:counter:3");
    /// let guard = counter.lock().await?;
    /// guard.unlock().await?;
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    #[doc(alias("getFairLock"))]
    pub fn fair_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::new(self, &FAIR_MUTEX, name.as_ref())
    }

    /// Returns a handle to a mutex that waits by polling.
    ///
    /// It uses a [`Polling`](crate::Polling) schedule whose pauses grow from 1 ms to 128 ms. Use [`Mutex::polling`] to
    /// change them.
    ///
    /// It corresponds to Redisson's spin lock. It is the same lock as the [`mutex`](Self::mutex) of this name.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.spin_mutex("lock:seat:12").lock().await?;
    /// assert!(keeper.spin_mutex("lock:seat:12").try_lock().await.is_err());
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    #[doc(alias("getSpinLock"))]
    pub fn spin_mutex(&self, name: impl AsRef<str>) -> Mutex {
        self.mutex(name).polling(SPINNING)
    }
}

impl Mutex {
    fn new(keeper: &Keeper, spec: &'static ObjectSpec, name: &str) -> Self {
        Self {
            options: Options::of(keeper),
            queue: QueueRef::new(keeper, spec, name),
        }
    }

    name_method!(queue);
    hold_options!();

    /// Sets how the lock is stored, which determines which libraries can share it.
    ///
    /// All clients of a name must use the same layout. The default is the [keeper's](crate::KeeperBuilder::layout).
    ///
    /// Fair and fenced mutexes use Redisson's layout, even if the keeper has another. If you set another here, their
    /// calls return [`Error::Invalid`]. On PostgreSQL, etcd and ZooKeeper, calls that use the plain layout fail with
    /// [`Error::Unsupported`].
    pub fn layout(mut self, layout: Layout) -> Self {
        self.queue = self.queue.in_layout(layout);
        self
    }

    /// Acquires the lock, waiting until it is available.
    ///
    /// **The lock is not re-entrant.** A task that calls this while holding the same lock waits for itself. Without a
    /// [wait timeout](Self::max_wait), it waits forever. To lock again, make both calls through one
    /// [`Scope`](crate::Scope). The keeper logs a warning when a caller has waited for a whole lease for a lock held
    /// through the same keeper.
    ///
    /// Take care if your own future can be cancelled while it has the guard. Cancelling drops the guard, and so
    /// releases the lock even if a database is still committing your write. In an HTTP handler, use
    /// [`carry`](Self::carry) instead, which finishes the work under the lock even if the caller is cancelled.
    ///
    /// # Errors
    /// - [`Error::TimedOut`] if the [wait timeout](Self::max_wait) is reached, or [`Error::Busy`] if that timeout is
    ///   zero. [`Error::is_busy`] tells a busy name from a slow server.
    /// - [`Error::AttemptsExhausted`] if the [attempts](crate::Polling::attempts) are limited and run out first.
    /// - [`Error::Unreachable`] if the server [stays silent](crate::guide::timeouts#when-a-call-gives-up), or
    ///   [`Error::NoQuorum`] if no majority of a quorum agrees.
    /// - [`Error::WrongKind`] if the key holds another kind of object.
    /// - [`Error::Unconfirmed`] if too few replicas confirm the grant.
    /// - [`Error::Refused`] if the server replies with an error.
    /// - [`Error::Invalid`] if the name, the lease or the layout is invalid.
    /// - [`Error::Unsupported`], [`Error::Tls`] or [`Error::Closed`].
    ///
    /// # Cancel safety
    /// The caller leaves the queue. If the server grants the lock anyway, the keeper releases it in the background.
    ///
    /// # Failover
    /// The call continues on the new master or leader, unless it has
    /// [given up](crate::guide::timeouts#when-a-call-gives-up) by then. See
    /// [the type's promises](Self#what-it-promises) for the effect on a held lock.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:order:1");
    ///
    /// // Give the guard a name. `let _ = ..` would release the lock at once.
    /// let _guard = mutex.lock().await?;
    /// assert!(mutex.is_locked().await?);
    /// # Ok(()) }
    /// ```
    pub async fn lock(&self) -> Result<MutexGuard, Error> {
        let request = self.options.waiting()?;
        Ok(MutexGuard(self.queue.get()?.acquire(&request).await?))
    }

    /// Makes one attempt to acquire the lock, without waiting for its holder.
    ///
    /// Keep the guard in a variable. `if mutex.try_lock().await.is_ok() { .. }` drops it, so the body runs unlocked.
    ///
    /// # Errors
    /// [`Error::Busy`] if the lock is held or a waiter has priority, and the other errors of [`lock`](Self::lock). An
    /// unreachable server is never reported as busy.
    ///
    /// # Cancel safety
    /// If the server grants the lock anyway, the keeper releases it in the background.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:order:1");
    /// let _holder = mutex.lock().await?;
    ///
    /// let outcome = match mutex.try_lock().await {
    ///     Ok(_guard) => "shipped",
    ///     Err(error) if error.is_busy() => "skipped",
    ///     Err(error) => return Err(error), // an outage does not mean that another caller does the work
    /// };
    /// assert_eq!(outcome, "skipped");
    /// # Ok(()) }
    /// ```
    #[doc(alias("tryLock"))]
    pub async fn try_lock(&self) -> Result<MutexGuard, Error> {
        let request = self.options.trying()?;
        Ok(MutexGuard(self.queue.get()?.acquire(&request).await?))
    }

    /// Whether any caller holds the lock now, in this process or another. This call is read-only.
    ///
    /// The result may be stale by the time it arrives, so use [`try_lock`](Self::try_lock) to decide who does the work.
    /// The kind of object is not checked, so other data under this name may count as a holder.
    ///
    /// On a quorum, the result is also `true` if the nodes that do not reply
    /// [could complete a majority](crate::Inspection::is_undecided). While nodes are down, the key of a waiter's
    /// attempt can cause that too.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::Unreachable`], [`Error::NoQuorum`], [`Error::Refused`], [`Error::Unsupported`],
    /// [`Error::Tls`] or [`Error::Closed`]. Like [`Keeper::inspect`], the call does not retry a failed request.
    ///
    /// # Cancel safety
    /// Cancelling has no side effects.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let import = lockkeeper::Keeper::embedded().mutex("lock:import");
    /// let guard = import.lock().await?;
    /// assert!(import.is_locked().await?);
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    #[doc(alias("isLocked"))]
    pub async fn is_locked(&self) -> Result<bool, Error> {
        let queue = self.queue.get()?;
        is_held(&queue.core, &queue.target).await
    }
}

/// An exclusive hold on one name. Dropping the guard releases it.
///
/// It is the guard of a [`Mutex`](crate::Mutex), and of the leader of an [`Election`](crate::Election). A leader's
/// token is the number of its term, or period of leadership.
///
/// The guard owns the lock, and is not tied to a thread or task. You can send it to another task and release it there.
///
/// **Dropping** never blocks or panics, and needs no runtime. The lock is handed off to the next local waiter or
/// released in the background. To wait for the release, call [`unlock`](Self::unlock). If `main` returns right after
/// the drop, the process [waits briefly](crate::guide::shutdown#process-exit) for the release.
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, Unlocked};
///
/// let guard = Keeper::embedded().mutex("lock:order:1001").lock().await?;
/// assert_eq!(guard.state(), lockkeeper::HoldState::Held);
/// assert_eq!(guard.unlock().await?, Unlocked::Freed);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "the lock is released at once if the guard is unused; write `let _guard = ..`, not `let _ = ..`"]
pub struct MutexGuard(pub(crate) Arc<GuardInner>);

hold_methods!(exclusive MutexGuard);
