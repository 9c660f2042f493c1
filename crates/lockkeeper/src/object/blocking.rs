//! The `blocking_` methods of mutexes and read-write locks, for code without an async runtime.
//!
//! Each method blocks its thread on the future of the async method (`service/parking.rs`). `thread_holds.rs`
//! decides what happens if the thread already holds the lock.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::guard::extend;
use super::mutex::{Mutex, MutexGuard};
use super::options::Options;
use super::rwlock::{RwLock, RwLockReadGuard, RwLockWriteGuard, TryUpgradeError};
use super::scope::{MakeRequest, WantedLock};
use super::thread_holds;
use crate::error::Error;
use crate::service::hold::Unlocked;
use crate::service::parking::{block_on, block_on_with};
use crate::service::wait_queue::GuardInner;

/// The guard that [`Mutex::blocking_lock`] and the other blocking methods return. It dereferences to the wrapped guard.
///
/// A thread cannot be cancelled, so long-running work should check the guard's [`state`](MutexGuard::state). The guard
/// cannot be sent to another thread, unless you convert it with [`into_async`](Self::into_async):
///
/// ```compile_fail
/// let guard = lockkeeper::Keeper::embedded().mutex("lock:a").blocking_lock().unwrap();
/// std::thread::spawn(move || drop(guard));
/// ```
#[must_use = "the lock is released at once if the guard is unused; write `let _guard = ..`, not `let _ = ..`"]
pub struct BlockingGuard<G = MutexGuard> {
    guard: G,
    /// The hold of `guard`, for the methods that work with any guard type `G`. It stays alive as long as `guard` does.
    inner: Weak<GuardInner>,
    /// The option of the handle, which also applies to the result of an upgrade.
    is_reentrant_per_thread: bool,
    /// Makes the type `!Send`. If the guard moved to another thread, this thread would still count as its holder.
    _of_this_thread: PhantomData<*const ()>,
}

impl Mutex {
    /// Like [`lock`](Self::lock) for synchronous code.
    ///
    /// With rayon, keep parallel calls out of the locked section. A thread that waits for one runs other jobs, whose
    /// locks can then fail or deadlock.
    ///
    /// Only mutexes and read-write locks have such methods, because only they know the thread that holds them. For all
    /// other calls, use [`Keeper::block_on`](crate::Keeper::block_on).
    ///
    /// # Errors
    /// - The errors of [`lock`](Self::lock).
    /// - [`Error::Invalid`] at once if this thread has a guard of the lock, because the call would deadlock. See
    ///   [`reentrant_per_thread`](Self::reentrant_per_thread). If that guard's lock is lost, it is [`Error::Lost`].
    /// - [`Error::Invalid`] on a thread that runs async tasks, which the call would stall. Move the call into tokio's
    ///   `spawn_blocking`.
    ///
    /// # Examples
    /// ```
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:account:7");
    /// let guard = mutex.blocking_lock()?;
    /// assert!(mutex.blocking_lock().is_err()); // it would deadlock
    /// guard.unlock()?;
    /// # Ok::<(), lockkeeper::Error>(())
    /// ```
    #[inline]
    pub fn blocking_lock(&self) -> Result<BlockingGuard, Error> {
        BlockingGuard::enter(WantedLock::Mutex(self), Options::waiting, MutexGuard)
    }

    /// Like [`blocking_lock`](Self::blocking_lock), without waiting for another holder.
    ///
    /// # Errors
    /// [`Error::Busy`] if the lock is held, even by this thread, and the other errors of `blocking_lock`.
    #[inline]
    pub fn blocking_try_lock(&self) -> Result<BlockingGuard, Error> {
        BlockingGuard::enter(WantedLock::Mutex(self), Options::trying, MutexGuard)
    }

    /// Lets a thread that holds the lock acquire it again with the `blocking_` methods, as in Redisson.
    ///
    /// The handles of both calls need this option. The thread then acts as one [`Scope`](crate::Scope), and the inner
    /// call has the errors of [`Scope::lock`](crate::Scope::lock). Async calls ignore the option.
    ///
    /// **With rayon, this can give two holders.** A thread that waits for a nested `par_iter` runs other jobs, which
    /// can re-enter its lock. Acquire it outside the pool, or keep parallel calls out of the locked section.
    ///
    /// # Examples
    /// ```
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:account:7").reentrant_per_thread();
    /// let outer = mutex.blocking_lock()?;
    /// let inner = mutex.blocking_lock()?; // the same thread: no waiting, no round trip
    /// assert_eq!(outer.token(), inner.token());
    /// # Ok::<(), lockkeeper::Error>(())
    /// ```
    pub const fn reentrant_per_thread(mut self) -> Self {
        self.options.is_reentrant_per_thread = true;
        self
    }
}

impl RwLock {
    /// Like [`read`](Self::read) for synchronous code. It re-enters this thread's read lock.
    ///
    /// # Errors
    /// - The errors of [`Scope::read`](crate::Scope::read).
    /// - [`Error::Invalid`] on a thread that runs async tasks, or that has the write lock. See
    ///   [`reentrant_per_thread`](Self::reentrant_per_thread).
    ///
    /// # Examples
    /// ```
    /// let prices = lockkeeper::Keeper::embedded().rwlock("lock:prices");
    /// let reader = prices.blocking_read()?;
    /// drop(prices.blocking_read()?); // the same thread: no waiting, no round trip
    /// assert!(prices.blocking_write().is_err()); // it would deadlock
    /// let writer = reader.try_upgrade()?;
    /// # drop(writer); Ok::<(), lockkeeper::Error>(())
    /// ```
    #[inline]
    pub fn blocking_read(&self) -> Result<BlockingGuard<RwLockReadGuard>, Error> {
        BlockingGuard::enter(WantedLock::Read(self), Options::waiting, RwLockReadGuard)
    }

    /// Like [`blocking_read`](Self::blocking_read), without waiting for writers.
    ///
    /// # Errors
    /// [`Error::Busy`] as for [`try_read`](Self::try_read), and the other errors of `blocking_read`.
    #[inline]
    pub fn blocking_try_read(&self) -> Result<BlockingGuard<RwLockReadGuard>, Error> {
        BlockingGuard::enter(WantedLock::Read(self), Options::trying, RwLockReadGuard)
    }

    /// Like [`write`](Self::write) for synchronous code.
    ///
    /// # Errors
    /// - The errors of [`write`](Self::write).
    /// - [`Error::Invalid`] on a thread that runs async tasks, or that has the read or the write lock. See
    ///   [`reentrant_per_thread`](Self::reentrant_per_thread).
    #[inline]
    pub fn blocking_write(&self) -> Result<BlockingGuard<RwLockWriteGuard>, Error> {
        BlockingGuard::enter(WantedLock::Write(self), Options::waiting, RwLockWriteGuard)
    }

    /// Like [`blocking_write`](Self::blocking_write), without waiting for other holders.
    ///
    /// # Errors
    /// [`Error::Busy`] as for [`try_write`](Self::try_write), and the other errors of `blocking_write`.
    #[inline]
    pub fn blocking_try_write(&self) -> Result<BlockingGuard<RwLockWriteGuard>, Error> {
        BlockingGuard::enter(WantedLock::Write(self), Options::trying, RwLockWriteGuard)
    }

    /// Lets a thread that has the write lock acquire either lock again with the `blocking_` methods.
    ///
    /// **With rayon, this can give two holders.** See [`Mutex::reentrant_per_thread`], whose rules apply here too.
    pub const fn reentrant_per_thread(mut self) -> Self {
        self.options.is_reentrant_per_thread = true;
        self
    }
}

impl<G> BlockingGuard<G> {
    fn new(inner: Arc<GuardInner>, wrap: fn(Arc<GuardInner>) -> G, is_reentrant_per_thread: bool) -> Self {
        Self {
            inner: Arc::downgrade(&inner),
            guard: wrap(inner),
            is_reentrant_per_thread,
            _of_this_thread: PhantomData,
        }
    }

    fn inner(&self) -> Arc<GuardInner> {
        self.inner.upgrade().expect("the wrapped guard keeps its hold alive")
    }

    fn enter(wanted: WantedLock<'_>, request: MakeRequest, wrap: fn(Arc<GuardInner>) -> G) -> Result<Self, Error> {
        let inner = thread_holds::enter(wanted, request)?;
        Ok(Self::new(inner, wrap, wanted.options().is_reentrant_per_thread))
    }

    /// Extends the lease, like [`MutexGuard::extend`].
    ///
    /// # Errors
    /// The errors of the async method, and [`Error::Invalid`] inside async code.
    pub fn extend(&self, duration: Duration) -> Result<(), Error> {
        let inner = self.inner();
        block_on(inner.core(), extend(&inner, duration))?
    }

    /// Releases the lock, like [`MutexGuard::unlock`].
    ///
    /// # Errors
    /// The errors of the async method. Inside async code it returns [`Error::Invalid`] and releases the lock in the
    /// background.
    pub fn unlock(self) -> Result<Unlocked, Error> {
        let inner = self.inner();
        // An unlock releases the hold only if it has the last reference. So drop the wrapped guard first, which
        // releases nothing while `inner` exists.
        drop(self.guard);
        block_on(&Arc::clone(inner.core()), inner.unlock())?
    }

    /// Returns the wrapped guard, which can move to other threads.
    ///
    /// This thread then no longer counts as the holder, and waits for the lock like any other caller.
    pub fn into_async(self) -> G {
        thread_holds::forget(&self.inner());
        self.guard
    }
}

/// Forwards `leave_to_expire` to each of these wrapped guards.
macro_rules! forward_leave_to_expire {
    ($($guard:ident),+) => {$(
        impl BlockingGuard<$guard> {
            /// Leaves the lock in place until its fixed lease expires, like [`MutexGuard::leave_to_expire`].
            ///
            /// This thread then no longer counts as the holder.
            ///
            /// # Errors
            /// The errors of that method.
            ///
            /// # Examples
            /// ```
            /// let lease = lockkeeper::Lease::fixed(std::time::Duration::from_mins(1));
            /// let prices = lockkeeper::Keeper::embedded().rwlock("lock:prices").lease(lease);
            /// prices.blocking_write()?.leave_to_expire()?;
            /// assert!(prices.blocking_try_read().unwrap_err().is_busy());
            /// # Ok::<(), lockkeeper::Error>(())
            /// ```
            pub fn leave_to_expire(self) -> Result<(), Error> {
                self.guard.leave_to_expire()
            }
        }
    )+};
}

forward_leave_to_expire!(MutexGuard, RwLockReadGuard, RwLockWriteGuard);

impl BlockingGuard<RwLockReadGuard> {
    /// Upgrades to the write lock if there is no other reader, like [`RwLockReadGuard::try_upgrade`].
    ///
    /// # Errors
    /// The errors of the async method. Inside async code it returns [`Error::Invalid`] and keeps the read lock.
    #[inline]
    pub fn try_upgrade(self) -> Result<BlockingGuard<RwLockWriteGuard>, TryUpgradeError<Self>> {
        let core = Arc::clone(self.guard.0.core());
        match block_on_with(&core, self.guard, RwLockReadGuard::try_upgrade) {
            Ok(Ok(writer)) => {
                thread_holds::remember(&writer.0, self.is_reentrant_per_thread);
                Ok(BlockingGuard::new(
                    writer.0,
                    RwLockWriteGuard,
                    self.is_reentrant_per_thread,
                ))
            }
            Ok(Err(TryUpgradeError { guard, error })) | Err((guard, error)) => {
                let guard = Self::new(guard.0, RwLockReadGuard, self.is_reentrant_per_thread);
                Err(TryUpgradeError { guard, error })
            }
        }
    }
}

impl BlockingGuard<RwLockWriteGuard> {
    /// Downgrades to a read lock, like [`RwLockWriteGuard::downgrade`].
    ///
    /// # Errors
    /// The errors of the async method. Inside async code it returns [`Error::Invalid`] and releases the lock in the
    /// background.
    #[inline]
    pub fn downgrade(self) -> Result<BlockingGuard<RwLockReadGuard>, Error> {
        let core = Arc::clone(self.guard.0.core());
        let reader = block_on(&core, self.guard.downgrade())??;
        thread_holds::remember(&reader.0, true);
        Ok(BlockingGuard::new(
            reader.0,
            RwLockReadGuard,
            self.is_reentrant_per_thread,
        ))
    }
}

impl<G> Deref for BlockingGuard<G> {
    type Target = G;

    fn deref(&self) -> &G {
        &self.guard
    }
}

impl<G: fmt::Debug> fmt::Debug for BlockingGuard<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.guard.fmt(f)
    }
}
