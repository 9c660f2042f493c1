//! Guards that are bound to a thread, and the thread's list of holds.

use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::HoldHandle;
use crate::service::hold::{HoldState, Unlocked};
use crate::service::parking::{block_on, block_on_with};
use crate::service::wait_queue::{GuardInner, WaitQueue};

thread_local! {
    /// The holds of this thread, for re-entry.
    static HELD: RefCell<Vec<Weak<GuardInner>>> = const { RefCell::new(Vec::new()) };
}

/// This thread's hold on the object of `queue`, if any.
pub(super) fn held_by_this_thread(queue: &WaitQueue) -> Option<Arc<GuardInner>> {
    HELD.with_borrow(|held| {
        held.iter()
            .filter_map(Weak::upgrade)
            .find(|inner| inner.queue.is_for_same(queue))
    })
}

fn remember(inner: &Arc<GuardInner>) {
    HELD.with_borrow_mut(|held| {
        held.retain(|inner| inner.strong_count() > 0);
        held.push(Arc::downgrade(inner));
    });
}

fn forget(inner: &Arc<GuardInner>) {
    HELD.with_borrow_mut(|held| held.retain(|known| !std::ptr::eq(known.as_ptr(), Arc::as_ptr(inner))));
}

macro_rules! guards {
    ($($(#[$attribute:meta])* $guard:ident;)+) => { $(
        $(#[$attribute])*
        #[must_use = "the lock is released at once if the guard is unused"]
        pub struct $guard {
            guard: crate::$guard,
            _of_this_thread: PhantomData<*const ()>,
        }

        impl $guard {
            const fn new(guard: crate::$guard) -> Self {
                Self {
                    guard,
                    _of_this_thread: PhantomData,
                }
            }

            /// Wraps a new guard and registers it for re-entry by this thread.
            fn remembered(guard: crate::$guard) -> Self {
                remember(&guard.0);
                Self::new(guard)
            }

            /// Shares the `existing` hold of this thread, or else blocks on `acquire`.
            pub(super) fn enter(
                existing: Option<Arc<GuardInner>>,
                queue: &WaitQueue,
                acquire: impl Future<Output = Result<crate::$guard, Error>>,
            ) -> Result<Self, Error> {
                match existing {
                    Some(inner) => Ok(Self::new(crate::$guard(inner))),
                    None => block_on(&queue.core, acquire)?.map(Self::remembered),
                }
            }

            /// The name of the lock.
            #[must_use]
            pub fn name(&self) -> &str {
                self.guard.name()
            }

            /// The owner id. It is enough to release the lock, so keep it out of logs.
            #[must_use]
            pub fn owner(&self) -> &str {
                self.guard.owner()
            }

            /// The time until the deadline, or zero if the hold is lost.
            #[must_use]
            pub fn remaining(&self) -> Duration {
                self.guard.remaining()
            }

            /// Whether the hold is held, doubtful or lost. This sends no request.
            #[must_use]
            pub fn state(&self) -> HoldState {
                self.guard.state()
            }

            /// Returns a read-only view of the hold that does not keep it alive.
            #[must_use]
            pub fn handle(&self) -> HoldHandle {
                self.guard.handle()
            }

            /// Extends the lease. See [`lockkeeper::MutexGuard::extend`](crate::MutexGuard::extend).
            ///
            /// # Errors
            /// The errors of the async method, and [`Error::Invalid`] inside async code.
            pub fn extend(&self, duration: Duration) -> Result<(), Error> {
                block_on(self.guard.0.core(), self.guard.extend(duration))?
            }

            /// Releases the lock. See [`lockkeeper::MutexGuard::unlock`](crate::MutexGuard::unlock).
            ///
            /// # Errors
            /// The errors of the async method. Inside async code it returns [`Error::Invalid`] and releases the
            /// lock in the background.
            pub fn unlock(self) -> Result<Unlocked, Error> {
                let core = Arc::clone(self.guard.0.core());
                block_on(&core, self.guard.unlock())?
            }

            /// Converts this into an async guard, which can move to other threads.
            ///
            /// This thread can then no longer re-enter the lock, and waits for it like any other caller.
            pub fn into_async(self) -> crate::$guard {
                forget(&self.guard.0);
                self.guard
            }
        }

        impl fmt::Debug for $guard {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.guard.fmt(f)
            }
        }
    )+ };
}

guards! {
    /// The guard of a blocking [`Mutex`](super::Mutex). See [`lockkeeper::MutexGuard`](crate::MutexGuard).
    ///
    /// It cannot be sent to another thread:
    ///
    /// ```compile_fail
    /// let guard = lockkeeper::blocking::Keeper::embedded().mutex("a").lock().unwrap();
    /// std::thread::spawn(move || drop(guard));
    /// ```
    MutexGuard;
    /// A read guard that is bound to its thread. See [`lockkeeper::RwLockReadGuard`](crate::RwLockReadGuard).
    RwLockReadGuard;
    /// A write guard that is bound to its thread. See [`lockkeeper::RwLockWriteGuard`](crate::RwLockWriteGuard).
    RwLockWriteGuard;
}

impl MutexGuard {
    /// The fencing token.
    #[must_use]
    pub fn token(&self) -> Token {
        self.guard.token()
    }
}

impl RwLockReadGuard {
    /// Upgrades to the write lock if there is no other reader. See
    /// [`lockkeeper::RwLockReadGuard::try_upgrade`](crate::RwLockReadGuard::try_upgrade).
    ///
    /// # Errors
    /// The errors of the async method. Inside async code it returns [`Error::Invalid`] and keeps the read lock.
    pub fn try_upgrade(self) -> Result<RwLockWriteGuard, (Self, Error)> {
        let core = Arc::clone(self.guard.0.core());
        match block_on_with(&core, self.guard, crate::RwLockReadGuard::try_upgrade) {
            Ok(Ok(guard)) => Ok(RwLockWriteGuard::remembered(guard)),
            Ok(Err((guard, error))) | Err((guard, error)) => Err((Self::new(guard), error)),
        }
    }
}

impl RwLockWriteGuard {
    /// The fencing token.
    #[must_use]
    pub fn token(&self) -> Token {
        self.guard.token()
    }

    /// Downgrades to a read lock. See [`lockkeeper::RwLockWriteGuard::downgrade`](crate::RwLockWriteGuard::downgrade).
    ///
    /// # Errors
    /// The errors of the async method. Inside async code it returns [`Error::Invalid`] and releases the lock in
    /// the background.
    pub fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        let core = Arc::clone(self.guard.0.core());
        block_on(&core, self.guard.downgrade())?.map(RwLockReadGuard::remembered)
    }
}
