//! Re-entry for async code.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex as StdMutex, PoisonError, Weak};

use super::guard::unlock;
use super::mutex::{Mutex, MutexGuard};
use super::reentry;
use super::rwlock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::{GuardInner, WaitQueue};

/// A context in which async code can re-enter locks, created by [`Keeper::scope`].
///
/// A scope can lock what it already holds any number of times, without a request. The lock is released with its last
/// guard. All other callers wait as usual, including tasks of the same process.
pub struct Scope {
    /// The scope's holds. They are matched by keeper as well as name, since two keepers may use the same name.
    held: StdMutex<Vec<Weak<GuardInner>>>,
}

impl Keeper {
    /// Runs `work` with a [`Scope`], through which locks are re-entrant.
    ///
    /// The guards borrow the scope. Use [`ScopedGuard::into_owned`] to move one out of it.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let account = keeper.mutex("account:7");
    /// keeper
    ///     .scope(async |scope| {
    ///         let outer = scope.lock(&account).await?;
    ///         let inner = scope.lock(&account).await?; // no round trip
    ///         assert_eq!(outer.token(), inner.token());
    ///         Ok::<(), lockkeeper::Error>(())
    ///     })
    ///     .await
    /// # }).unwrap();
    /// ```
    pub async fn scope<T>(&self, work: impl AsyncFnOnce(&Scope) -> T) -> T {
        let held = StdMutex::default();
        work(&Scope { held }).await
    }
}

impl Scope {
    /// Acquires the lock, or re-enters it if this scope holds it.
    ///
    /// An inner guard shares hold, deadline and token with the outer one.
    ///
    /// # Errors
    /// - The errors of [`Mutex::lock`].
    /// - [`Error::Lost`] on re-entry if the outer hold is lost. It is never acquired again implicitly.
    /// - [`Error::Invalid`] on re-entry if the requested lease could outlast the outer one.
    ///
    /// # Cancelling
    /// Same as [`Mutex::lock`]. Re-entry never waits.
    pub async fn lock(&self, mutex: &Mutex) -> Result<ScopedGuard<'_>, Error> {
        match reentry::lock(mutex, &|queue| self.held(queue))? {
            Some(inner) => Ok(self.share(inner, MutexGuard)),
            None => Ok(self.keep(mutex.lock().await?.0, MutexGuard)),
        }
    }

    /// Like [`lock`](Self::lock), without waiting.
    ///
    /// # Errors
    /// The errors of [`Mutex::try_lock`], and of [`lock`](Self::lock) on re-entry.
    pub async fn try_lock(&self, mutex: &Mutex) -> Result<ScopedGuard<'_>, Error> {
        match reentry::lock(mutex, &|queue| self.held(queue))? {
            Some(inner) => Ok(self.share(inner, MutexGuard)),
            None => Ok(self.keep(mutex.try_lock().await?.0, MutexGuard)),
        }
    }

    /// Acquires a read lock, or re-enters this scope's read or write lock.
    ///
    /// A waiting writer does not block re-entry.
    ///
    /// A read guard that re-enters a write lock keeps that write lock held for as long as it lives.
    ///
    /// # Errors
    /// The errors of [`RwLock::read`], and of [`lock`](Self::lock) on re-entry.
    ///
    /// # Cancelling
    /// Same as [`RwLock::read`]. Re-entry never waits.
    pub async fn read(&self, rwlock: &RwLock) -> Result<ScopedGuard<'_, RwLockReadGuard>, Error> {
        match reentry::read(rwlock, &|queue| self.held(queue))? {
            Some(inner) => Ok(self.share(inner, RwLockReadGuard)),
            None => Ok(self.keep(rwlock.read().await?.0, RwLockReadGuard)),
        }
    }

    /// Acquires the write lock, or re-enters it if this scope holds it.
    ///
    /// # Errors
    /// - The errors of [`RwLock::write`], and of [`lock`](Self::lock) on re-entry.
    /// - [`Error::Invalid`] at once if this scope holds the read lock. Use [`RwLockReadGuard::try_upgrade`].
    ///
    /// # Cancelling
    /// Same as [`RwLock::write`]. Re-entry never waits.
    pub async fn write(&self, rwlock: &RwLock) -> Result<ScopedGuard<'_, RwLockWriteGuard>, Error> {
        match reentry::write(rwlock, &|queue| self.held(queue))? {
            Some(inner) => Ok(self.share(inner, RwLockWriteGuard)),
            None => Ok(self.keep(rwlock.write().await?.0, RwLockWriteGuard)),
        }
    }

    /// This scope's hold on the object of `queue`, if any.
    fn held(&self, queue: &WaitQueue) -> Option<Arc<GuardInner>> {
        // Collect first. Dropping the last reference releases the hold, which must not happen under this mutex.
        let guards: Vec<_> = {
            let held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
            held.iter().filter_map(Weak::upgrade).collect()
        };
        guards.into_iter().find(|inner| inner.queue.is_for_same(queue))
    }

    /// Registers a new hold for re-entry, and returns its guard.
    fn keep<G>(&self, inner: Arc<GuardInner>, guard: impl FnOnce(Arc<GuardInner>) -> G) -> ScopedGuard<'_, G> {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.retain(|inner| inner.strong_count() > 0);
        held.push(Arc::downgrade(&inner));
        drop(held);
        self.share(inner, guard)
    }

    /// Returns another guard for a registered hold.
    fn share<G>(&self, inner: Arc<GuardInner>, guard: impl FnOnce(Arc<GuardInner>) -> G) -> ScopedGuard<'_, G> {
        ScopedGuard {
            scope: self,
            inner: Arc::downgrade(&inner),
            guard: guard(inner),
        }
    }

    fn forget(&self, inner: &Weak<GuardInner>) {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.retain(|known| !known.ptr_eq(inner));
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scope").finish_non_exhaustive()
    }
}

/// A guard that cannot outlive its [`Scope`]. It dereferences to the wrapped guard.
#[must_use = "the lock is released at once if the guard is unused"]
pub struct ScopedGuard<'scope, G = MutexGuard> {
    scope: &'scope Scope,
    guard: G,
    /// Identifies the hold of `guard`.
    inner: Weak<GuardInner>,
}

impl<G> ScopedGuard<'_, G> {
    /// Detaches the guard from the scope.
    ///
    /// The scope can then no longer re-enter the lock, and waits for it like any other caller.
    pub fn into_owned(self) -> G {
        self.scope.forget(&self.inner);
        self.guard
    }

    /// Releases the lock, unless other guards share the hold. See [`MutexGuard::unlock`].
    ///
    /// # Errors
    /// The errors of [`MutexGuard::unlock`].
    pub async fn unlock(self) -> Result<Unlocked, Error> {
        let inner = self.inner.upgrade();
        drop(self.guard);
        match inner {
            Some(inner) => unlock(inner).await,
            None => Err(Error::GONE),
        }
    }
}

impl<G> Deref for ScopedGuard<'_, G> {
    type Target = G;

    fn deref(&self) -> &G {
        &self.guard
    }
}

impl<G: fmt::Debug> fmt::Debug for ScopedGuard<'_, G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.guard.fmt(f)
    }
}
