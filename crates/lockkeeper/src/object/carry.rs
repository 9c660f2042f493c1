//! Work that runs under a hold in a task of its own, and so outlives its caller.

use std::panic::resume_unwind;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tracing::Instrument;

use super::any::AnyMutex;
use super::election::Election;
use super::guard::{Holds, release_after_work, until_lost};
use super::hold_handle::HoldHandle;
use super::job_lock::JobLock;
use super::multi::{MultiLock, MultiLockGuard};
use super::mutex::{Mutex, MutexGuard};
use super::rwlock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use super::semaphore::{Semaphore, SemaphorePermit};
use crate::error::{Error, LossReason};

/// Runs `work` in a new task, which also releases the hold.
async fn carry_under<T, E, F>(inner: impl Holds, work: impl FnOnce(HoldHandle) -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>> + Send + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    let work = work(inner.handle());
    let (sender, mut result) = oneshot::channel();
    let work = async move {
        let result = work.await;
        let failed = result.is_err();
        // The caller may be gone.
        let _ = sender.send(result);
        failed
    };
    let held = spawn(inner, work.boxed()).await;
    match result.try_recv() {
        Ok(result) => result.and_then(|value| Ok(held.map(|()| value)?)),
        Err(_) => Err(held.err().unwrap_or(Error::GONE).into()),
    }
}

/// The part of [`carry_under`] that does not depend on the work. `work` returns whether it failed.
///
/// The result is an error if the hold was lost.
fn spawn(inner: impl Holds, work: BoxFuture<'static, bool>) -> BoxFuture<'static, Result<(), Error>> {
    let cores = Vec::from_iter(inner.parts().iter().map(|part| Arc::clone(part.core())));
    let name = inner.parts()[0].hold.target().name.clone();
    let (caller, held) = oneshot::channel();
    let task = async move {
        let (failed, lost) = until_lost(&inner, |_| work).await;
        let held = release_after_work(inner, lost).await;
        if let Err(held) = caller.send(held)
            && (held.is_err() || failed == Some(true))
        {
            tracing::warn!(%name, lost = held.is_err(), "carried work failed after its caller was cancelled");
        }
    };
    let task = cores[0].carry(&cores[1..], task.in_current_span().boxed());
    Box::pin(async move {
        if let Err(error) = task.await
            && let Ok(panic) = error.try_into_panic()
        {
            resume_unwind(panic);
        }
        // Without a result, the runtime has shut down and dropped the work.
        held.await.unwrap_or(Err(Error::Lost(LossReason::KeeperClosed)))
    })
}

/// Defines a handle's method that calls `$acquire` and carries work under the guard.
macro_rules! carry_on_handles {
    ($($(#[$doc:meta])* $handle:ident::$method:ident after $acquire:ident;)*) => {$(
        impl $handle {
            $(#[$doc])*
            ///
            /// # Errors
            #[doc = concat!("- The errors of [`Self::", stringify!($acquire), "`]. The work has not started then.")]
            /// - The work's own error.
            /// - Otherwise [`Error::Lost`] if the hold was lost before its release. Unfinished work is cancelled at its
            ///   current `.await`. Any part of the work, or all of it, may have taken effect.
            ///
            /// # Panics
            /// If the work panics, the hold is released and the panic continues in the caller.
            ///
            /// # Cancelling
            /// A waiting caller leaves the queue, and its work never starts. Work that has started runs to its end
            /// under the hold, and its result is dropped.
            pub async fn $method<T, E, F>(&self, work: impl FnOnce(HoldHandle) -> F) -> Result<T, E>
            where
                F: Future<Output = Result<T, E>> + Send + 'static,
                T: Send + 'static,
                E: From<Error> + Send + 'static,
            {
                let guard = self.$acquire().await?;
                guard.carry(work).await
            }
        }
    )*};
}

carry_on_handles! {
    /// Runs `work` under the lock, and finishes it even if the caller is cancelled.
    ///
    /// Use this in an HTTP handler, whose future is dropped when the client disconnects. A guard in that future would
    /// release the lock while the database is still committing. This method waits for the lock in the caller's future,
    /// and runs the work and the release in a task of their own.
    ///
    /// The work returns a `Result` whose error type can also hold Lockkeeper's [`Error`], such as `anyhow::Error`.
    /// `Ok` means that the work succeeded and that no loss of the lock was detected. The
    /// [guide](crate::guide::cancellation#finishing-work-when-the-caller-is-cancelled) covers hung work and shutdown.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let stock = keeper.mutex("stock:12").wait(std::time::Duration::from_secs(2));
    /// let sale = stock.carry(|hold| async move {
    ///     let fence = i64::from(hold.token());
    ///     // ... begin, update, commit ...
    ///     Ok::<_, lockkeeper::Error>(fence)
    /// });
    /// assert!(sale.await? > 0);
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    Mutex::carry after lock;
    /// Like [`Mutex::carry`], under all members.
    MultiLock::carry after lock;
    /// Like [`Mutex::carry`], under one of the names. [`HoldHandle::name`] says which.
    AnyMutex::carry after lock;
    /// Like [`Mutex::carry`], under a read lock.
    RwLock::carry_read after read;
    /// Like [`Mutex::carry`], under the write lock.
    RwLock::carry_write after write;
    /// Like [`Mutex::carry`], with one permit. For several permits, use [`SemaphorePermit::carry`].
    Semaphore::carry after acquire;
    /// Like [`Mutex::carry`], as the leader. For an endless loop, use [`MutexGuard::run`], which you can cancel.
    Election::carry after campaign;
}

impl JobLock {
    /// Like [`Mutex::carry`], but returns `None` during another run or its cooldown.
    ///
    /// The cooldown applies even if the work fails or panics.
    ///
    /// # Errors
    /// The errors of [`try_start`](Self::try_start) and of [`MutexGuard::carry`].
    ///
    /// # Cancelling
    /// Work that has started runs to its end, and its result is dropped.
    pub async fn carry<T, E, F>(&self, work: impl FnOnce(HoldHandle) -> F) -> Result<Option<T>, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        match self.try_start().await?.started() {
            Some(guard) => guard.carry(work).await.map(Some),
            None => Ok(None),
        }
    }
}

/// Defines `carry` for guards.
macro_rules! carry_on_guards {
    ($($guard:ident),*) => {$(
        impl $guard {
            /// Like [`Mutex::carry`], under this guard, which is released when the work ends.
            ///
            /// # Errors
            /// The work's own error, or else [`Error::Lost`] if the hold was lost before its release.
            ///
            /// # Panics
            /// If the work panics, the hold is released and the panic continues in the caller.
            ///
            /// # Cancelling
            /// Once the future has been polled, the work runs to its end under the hold. Its result is dropped.
            pub async fn carry<T, E, F>(self, work: impl FnOnce(HoldHandle) -> F) -> Result<T, E>
            where
                F: Future<Output = Result<T, E>> + Send + 'static,
                T: Send + 'static,
                E: From<Error> + Send + 'static,
            {
                carry_under(self.0, work).await
            }
        }
    )*};
}

carry_on_guards!(
    MutexGuard,
    MultiLockGuard,
    RwLockReadGuard,
    RwLockWriteGuard,
    SemaphorePermit
);
