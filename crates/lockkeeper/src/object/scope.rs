use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex as StdMutex, PoisonError, Weak};

use super::guard::unlock;
use super::mutex::{Mutex, MutexGuard};
use super::reentry;
use super::rwlock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::service::guard::GuardInner;
use crate::service::release::Unlocked;
use crate::service::wait_queue::WaitQueue;

/// One logical caller of async code, for re-entry: made by [`Keeper::scope`](crate::Keeper::scope).
///
/// What this scope already holds it may lock again, at no cost and as often as it likes; the lock is freed when the last
/// of its guards is given up. Others, tasks of the same program included, wait as usual.
pub struct Scope {
    /// Told apart by their keepers, since two keepers may have locks of the same name.
    held: StdMutex<Vec<Weak<GuardInner>>>,
}

impl Keeper {
    /// Runs `work` as one logical caller: what it locks by the [`Scope`] it is given, it may lock again.
    ///
    /// Guards taken in a scope borrow it and so cannot leave it, except by [`ScopedGuard::into_owned`](crate::ScopedGuard::into_owned).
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
    /// Acquires the lock, or enters it again if this scope holds it.
    ///
    /// An inner guard shares hold, deadline and token with the outer one.
    ///
    /// # Errors
    /// Those of [`Mutex::lock`]; on re-entry [`Error::Lost`] if the outer hold is lost (it is never acquired anew), and
    /// [`Error::InnerLease`] if the lease asked for is more than the outer one.
    ///
    /// # Cancelling
    /// As [`Mutex::lock`]; re-entry itself never waits.
    pub async fn lock(&self, mutex: &Mutex) -> Result<ScopedGuard<'_>, Error> {
        match reentry::lock(mutex, &|queue| self.held(queue))? {
            Some(inner) => Ok(self.share(inner, MutexGuard)),
            None => Ok(self.keep(mutex.lock().await?.0, MutexGuard)),
        }
    }

    /// As [`lock`](Self::lock), without waiting.
    ///
    /// # Errors
    /// Those of [`Mutex::try_lock`], and of [`lock`](Self::lock) on re-entry.
    pub async fn try_lock(&self, mutex: &Mutex) -> Result<ScopedGuard<'_>, Error> {
        match reentry::lock(mutex, &|queue| self.held(queue))? {
            Some(inner) => Ok(self.share(inner, MutexGuard)),
            None => Ok(self.keep(mutex.try_lock().await?.0, MutexGuard)),
        }
    }

    /// Comes in as a reader, or shares the hold if this scope reads or writes already; a writer that waits does not stop it.
    ///
    /// A guard that shares a write hold keeps that hold, and so keeps others out, for as long as it lives.
    ///
    /// # Errors
    /// Those of [`RwLock::read`], and of [`lock`](Self::lock) on re-entry.
    ///
    /// # Cancelling
    /// As [`RwLock::read`]; re-entry itself never waits.
    pub async fn read(&self, rwlock: &RwLock) -> Result<ScopedGuard<'_, RwLockReadGuard>, Error> {
        match reentry::read(rwlock, &|queue| self.held(queue))? {
            Some(inner) => Ok(self.share(inner, RwLockReadGuard)),
            None => Ok(self.keep(rwlock.read().await?.0, RwLockReadGuard)),
        }
    }

    /// Comes in as the writer, or shares the hold if this scope writes already.
    ///
    /// # Errors
    /// Those of [`RwLock::write`], and of [`lock`](Self::lock) on re-entry; [`Error::WouldDeadlock`], at once, if this scope
    /// reads: [`RwLockReadGuard::try_upgrade`] is the way from reading to writing.
    ///
    /// # Cancelling
    /// As [`RwLock::write`]; re-entry itself never waits.
    pub async fn write(&self, rwlock: &RwLock) -> Result<ScopedGuard<'_, RwLockWriteGuard>, Error> {
        match reentry::write(rwlock, &|queue| self.held(queue))? {
            Some(inner) => Ok(self.share(inner, RwLockWriteGuard)),
            None => Ok(self.keep(rwlock.write().await?.0, RwLockWriteGuard)),
        }
    }

    /// The turn that this scope has there, if any.
    fn held(&self, queue: &WaitQueue) -> Option<Arc<GuardInner>> {
        // All are taken out first: the last use of a turn must not end under the lock.
        let guards: Vec<_> = {
            let held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
            held.iter().filter_map(Weak::upgrade).collect()
        };
        guards.into_iter().find(|inner| inner.queue.is_for_same(queue))
    }

    /// A guard of a new hold, which becomes this scope's.
    fn keep<G>(&self, inner: Arc<GuardInner>, guard: impl FnOnce(Arc<GuardInner>) -> G) -> ScopedGuard<'_, G> {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.retain(|inner| inner.strong_count() > 0);
        held.push(Arc::downgrade(&inner));
        drop(held);
        self.share(inner, guard)
    }

    /// One more guard of a hold that is this scope's.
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

/// A guard that belongs to its scope and cannot leave it. It offers all that the guard inside does.
#[must_use = "a guard that is not kept frees the lock at once"]
pub struct ScopedGuard<'scope, G = MutexGuard> {
    scope: &'scope Scope,
    guard: G,
    /// The guard's own.
    inner: Weak<GuardInner>,
}

impl<G> ScopedGuard<'_, G> {
    /// Makes the guard movable, and takes the hold out of the scope's re-entry: from now on this scope waits for it as
    /// others do.
    pub fn into_owned(self) -> G {
        self.scope.forget(&self.inner);
        self.guard
    }

    /// Gives the lock up; see [`MutexGuard::unlock`]. With other guards of the hold in this scope it stays held.
    ///
    /// # Errors
    /// Those of [`MutexGuard::unlock`].
    pub async fn unlock(self) -> Result<Unlocked, Error> {
        let inner = self.inner.upgrade();
        drop(self.guard);
        match inner {
            Some(inner) => unlock(inner).await,
            None => Err(Error::NotHeld),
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
