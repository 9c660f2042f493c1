use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::HoldHandle;
use crate::service::guard::GuardInner;
use crate::service::hold::HoldState;
use crate::service::parking::{block_on, block_on_with};
use crate::service::release::Unlocked;
use crate::service::wait_queue::WaitQueue;

thread_local! {
    /// What this thread holds, for re-entry.
    static HELD: RefCell<Vec<Weak<GuardInner>>> = const { RefCell::new(Vec::new()) };
}

/// The turn that this thread has, if any.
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
        #[must_use = "a guard that is not kept frees the lock at once"]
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

            /// The guard of a new hold, which becomes this thread's.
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

            /// The text that marks the hold on the server; keep it out of logs.
            #[must_use]
            pub fn owner(&self) -> &str {
                self.guard.owner()
            }

            /// How long the hold may still be believed.
            #[must_use]
            pub fn remaining(&self) -> Duration {
                self.guard.remaining()
            }

            /// Held, doubtful or lost, without asking the server.
            #[must_use]
            pub fn state(&self) -> HoldState {
                self.guard.state()
            }

            /// A view of the hold for others, which does not keep it.
            #[must_use]
            pub fn handle(&self) -> HoldHandle {
                self.guard.handle()
            }

            /// Lengthens the hold; see [`lockkeeper::MutexGuard::extend`](crate::MutexGuard::extend).
            ///
            /// # Errors
            /// Those of the async form, and [`Error::BlockingInAsync`].
            pub fn extend(&self, duration: Duration) -> Result<(), Error> {
                block_on(self.guard.0.core(), self.guard.extend(duration))?
            }

            /// Gives the hold up; see [`lockkeeper::MutexGuard::unlock`](crate::MutexGuard::unlock).
            ///
            /// # Errors
            /// Those of the async form. Inside async code [`Error::BlockingInAsync`], and it is given up in the background.
            pub fn unlock(self) -> Result<Unlocked, Error> {
                let core = Arc::clone(self.guard.0.core());
                block_on(&core, self.guard.unlock())?
            }

            /// The same guard for async code and other threads. This thread no longer re-enters the lock: it waits for it as others do.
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
    /// Proof that this thread holds a [`Mutex`](super::Mutex); see [`lockkeeper::MutexGuard`](crate::MutexGuard).
    ///
    /// It belongs to its thread:
    ///
    /// ```compile_fail
    /// let guard = lockkeeper::blocking::Keeper::embedded().mutex("a").lock().unwrap();
    /// std::thread::spawn(move || drop(guard));
    /// ```
    MutexGuard;
    /// Proof that this thread reads; see [`lockkeeper::RwLockReadGuard`](crate::RwLockReadGuard). It belongs to its thread.
    RwLockReadGuard;
    /// Proof that this thread writes; see [`lockkeeper::RwLockWriteGuard`](crate::RwLockWriteGuard). It belongs to its thread.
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
    /// Makes the only reader the writer; see [`lockkeeper::RwLockReadGuard::try_upgrade`](crate::RwLockReadGuard::try_upgrade).
    ///
    /// # Errors
    /// Those of the async form. Inside async code [`Error::BlockingInAsync`], and the guard still reads.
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

    /// Makes the writer a reader; see [`lockkeeper::RwLockWriteGuard::downgrade`](crate::RwLockWriteGuard::downgrade).
    ///
    /// # Errors
    /// Those of the async form. Inside async code [`Error::BlockingInAsync`], and the lock is freed in the background.
    pub fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        let core = Arc::clone(self.guard.0.core());
        block_on(&core, self.guard.downgrade())?.map(RwLockReadGuard::remembered)
    }
}
