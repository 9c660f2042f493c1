//! The `blocking_` methods of mutexes and read-write locks, for code without an async runtime.
//!
//! Each method blocks its thread on the future of the async method (`service/parking.rs`). These locks are also
//! re-entrant. For that, each thread has a [`Scope`] of its own that lists the thread's holds.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::guard::extend;
use super::mutex::{Mutex, MutexGuard};
use super::options::Options;
use super::rwlock::{RwLock, RwLockReadGuard, RwLockWriteGuard, TryUpgradeError};
use super::scope::{MakeRequest, Scope, WantedLock};
use crate::error::Error;
use crate::service::hold::Unlocked;
use crate::service::parking::{block_on, block_on_with};
use crate::service::wait_queue::GuardInner;

thread_local! {
    /// The holds that this thread can re-enter.
    static THREAD_SCOPE: Scope = const { Scope::new() };
}

/// The guard that [`Mutex::blocking_lock`] and the other blocking methods return. It dereferences to the wrapped guard.
///
/// The thread that has the guard can acquire the same lock again, while other threads wait. A thread cannot be
/// cancelled, so long-running work should check the guard's [`state`](MutexGuard::state). The guard cannot be sent to
/// another thread, unless you convert it with [`into_async`](Self::into_async):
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
    /// Makes the type `!Send`. If the guard moved to another thread, this thread could still re-enter its lock.
    _of_this_thread: PhantomData<*const ()>,
}

impl Mutex {
    /// Like [`lock`](Self::lock) for synchronous code, and re-entrant: the thread that holds the lock gets it at once.
    ///
    /// **With rayon, re-entry can give two holders.** A thread that waits for a nested `par_iter` runs other jobs,
    /// which can re-enter its lock. Acquire it outside the pool, or keep parallel calls out of the locked section.
    ///
    /// Only mutexes and read-write locks have such methods, because only they support re-entry. For all other calls,
    /// use [`Keeper::block_on`](crate::Keeper::block_on).
    ///
    /// # Errors
    /// - The errors of [`Scope::lock`].
    /// - [`Error::Invalid`] on a thread that runs async tasks, which the call would stall. Move the call into tokio's
    ///   `spawn_blocking`.
    ///
    /// # Examples
    /// ```
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:account:7");
    /// let outer = mutex.blocking_lock()?;
    /// let inner = mutex.blocking_lock()?; // the same thread: no waiting, no round trip
    /// assert_eq!(outer.token(), inner.token());
    /// # Ok::<(), lockkeeper::Error>(())
    /// ```
    #[inline]
    pub fn blocking_lock(&self) -> Result<BlockingGuard, Error> {
        BlockingGuard::enter(WantedLock::Mutex(self), Options::waiting, MutexGuard)
    }

    /// Like [`blocking_lock`](Self::blocking_lock), without waiting for another holder.
    ///
    /// # Errors
    /// [`Error::Busy`] if the lock is held, and the other errors of [`blocking_lock`](Self::blocking_lock).
    #[inline]
    pub fn blocking_try_lock(&self) -> Result<BlockingGuard, Error> {
        BlockingGuard::enter(WantedLock::Mutex(self), Options::trying, MutexGuard)
    }
}

impl RwLock {
    /// Like [`read`](Self::read) for synchronous code. It re-enters this thread's read or write lock.
    ///
    /// # Errors
    /// The errors of [`Scope::read`], and [`Error::Invalid`] on a thread that runs async tasks.
    ///
    /// # Examples
    /// ```
    /// let prices = lockkeeper::Keeper::embedded().rwlock("lock:prices");
    /// let reader = prices.blocking_read()?;
    /// assert!(prices.blocking_write().is_err()); // it would deadlock
    /// let writer = reader.try_upgrade()?;
    /// let inner = prices.blocking_read()?; // the same thread: no waiting, no round trip
    /// # drop((inner, writer)); Ok::<(), lockkeeper::Error>(())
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

    /// Like [`write`](Self::write) for synchronous code. It re-enters this thread's write lock.
    ///
    /// # Errors
    /// The errors of [`Scope::write`], and [`Error::Invalid`] on a thread that runs async tasks.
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
}

impl<G> BlockingGuard<G> {
    fn new(inner: Arc<GuardInner>, wrap: fn(Arc<GuardInner>) -> G) -> Self {
        Self {
            inner: Arc::downgrade(&inner),
            guard: wrap(inner),
            _of_this_thread: PhantomData,
        }
    }

    fn inner(&self) -> Arc<GuardInner> {
        self.inner.upgrade().expect("the wrapped guard keeps its hold alive")
    }

    /// Re-enters the lock if this thread holds it, and otherwise blocks on an acquire.
    fn enter(wanted: WantedLock<'_>, request: MakeRequest, wrap: fn(Arc<GuardInner>) -> G) -> Result<Self, Error> {
        let inner = THREAD_SCOPE.with(|scope| match scope.reenter(wanted)? {
            Some(inner) => Ok(inner),
            None => block_on(&wanted.queue().get()?.core, scope.acquire(wanted, request))?,
        });
        Ok(Self::new(inner?, wrap))
    }

    /// Wraps the new hold of an upgrade or a downgrade, and registers it for re-entry.
    fn converted(inner: Arc<GuardInner>, wrap: fn(Arc<GuardInner>) -> G) -> Self {
        THREAD_SCOPE.with(|scope| scope.remember(&inner));
        Self::new(inner, wrap)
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
    /// This thread can then no longer re-enter the lock, and waits for it like any other caller.
    pub fn into_async(self) -> G {
        THREAD_SCOPE.with(|scope| scope.forget(&self.inner));
        self.guard
    }
}

/// Forwards `leave_to_expire` to each of these wrapped guards.
macro_rules! forward_leave_to_expire {
    ($($guard:ident),+) => {$(
        impl BlockingGuard<$guard> {
            /// Leaves the lock in place until its fixed lease expires, like [`MutexGuard::leave_to_expire`].
            ///
            /// This thread can then no longer re-enter the lock.
            ///
            /// # Errors
            /// The errors of that method.
            ///
            /// # Examples
            /// ```
            /// let lease = lockkeeper::Lease::fixed(std::time::Duration::from_secs(60));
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
            Ok(Ok(writer)) => Ok(BlockingGuard::converted(writer.0, RwLockWriteGuard)),
            Ok(Err(TryUpgradeError { guard, error })) | Err((guard, error)) => {
                let guard = Self::new(guard.0, RwLockReadGuard);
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
        Ok(BlockingGuard::converted(reader.0, RwLockReadGuard))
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
