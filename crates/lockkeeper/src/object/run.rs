//! Defines the methods `run` and `carry` for the handles, so that users can run work under a lock without handling a
//! guard.
//!
//! Each method acquires the lock, and then calls the guard's method of the same name. `work.rs` has the implementation.

use super::any::AnyMutex;
use super::hold_view::HoldView;
use super::multi::MultiLock;
use super::mutex::Mutex;
use super::rwlock::RwLock;
use super::semaphore::Semaphore;
use crate::error::Error;

/// Defines both methods for each listed handle, and appends the same sections on errors and cancelling to their
/// documentation.
///
/// `after` names the handle's method that acquires. `with` is the type of the read-only view of the hold that the work
/// receives. It is `HoldView<()>` if the hold has no single fencing token.
macro_rules! run_and_carry {
    ($(
        impl $handle:ident, after $acquire:ident, with $view:ty {
            $(#[$run_doc:meta])* fn $run:ident;
            $(#[$carry_doc:meta])* fn $carry:ident;
        }
    )*) => {$(
        impl $handle {
            $(#[$run_doc])*
            ///
            /// # Errors
            #[doc = concat!("- The errors of [`Self::", stringify!($acquire), "`]. The work is not started.")]
            /// - The work's own error.
            /// - Otherwise [`Error::Lost`] if the hold was lost before its release. Unfinished work is cancelled at its
            ///   current `.await`. Any part of the work, or all of it, may have taken effect.
            ///
            /// # Cancel safety
            /// The work is dropped, and the hold is released in the background once its [views](HoldView) are dropped
            /// too. A request or a child process that the work has started may keep running without the lock.
            pub async fn $run<T, E, F>(&self, work: impl FnOnce($view) -> F) -> Result<T, E>
            where
                F: Future<Output = Result<T, E>>,
                E: From<Error>,
            {
                let guard = self.$acquire().await?;
                guard.run(work).await
            }

            $(#[$carry_doc])*
            ///
            /// # Errors
            #[doc = concat!("The errors of [`Self::", stringify!($run), "`].")]
            /// If a [closing](crate::Keeper::close) keeper no longer accepts work, the error is [`Error::Closed`].
            ///
            /// # Panics
            /// If the work panics, the hold ends as after a cancelled `run`, and the panic propagates to the caller.
            ///
            /// # Cancel safety
            /// A waiting caller leaves the queue, and its work never starts. Work that has started continues until it
            /// completes or the hold is lost, and its result is dropped. If the caller's runtime shuts down first, it
            /// drops the work, and a warning is logged.
            pub async fn $carry<T, E, F>(&self, work: impl FnOnce($view) -> F) -> Result<T, E>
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

run_and_carry! {
    impl Mutex, after lock, with HoldView {
        /// Runs `work` under the lock, and cancels it if the lock is lost.
        ///
        /// The work receives a [`HoldView`] with the token and the remaining time. It returns a `Result` whose error
        /// type can also hold Lockkeeper's [`Error`], such as `anyhow::Error`. `Ok` means that the work succeeded and
        /// that no loss of the lock was detected. In an HTTP handler, use [`carry`](Self::carry) instead.
        ///
        /// The lock is released only after the work's future is dropped. Unless the work returns `Ok`, the release also
        /// waits for its [views](HoldView), but the call does not. If the server does not confirm the release
        /// within the response timeout, the call still returns the work's result, and leaves the release to the keeper.
        /// If the lock then turns out to be gone, the loss is not reported to the caller.
        ///
        /// Work that blocks its thread cannot be cancelled, and must check [`HoldView::state`] itself.
        ///
        /// # Examples
        /// ```
        /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        /// type AppError = Box<dyn std::error::Error>;
        ///
        /// let import = lockkeeper::Keeper::embedded().mutex("lock:import");
        /// let rows = import.run(async |_hold| Ok::<u32, AppError>("12".parse()?)).await?;
        /// assert_eq!(rows, 12);
        /// # Ok::<(), AppError>(()) }).unwrap();
        /// ```
        fn run;
        /// Like [`run`](Self::run), but finishes the work even if the caller is cancelled.
        ///
        /// Use this in an HTTP handler, whose future is dropped when the client disconnects. A guard in that future
        /// would release the lock while the database is still committing. This method waits for the lock in the
        /// caller's future, and runs the work and the release in a separate task.
        ///
        /// Work that locks the same name again waits for itself. To allow re-entry, write
        /// [`scope.lock(&mutex).await?.carry(..)`](crate::guide::redisson#re-entry), and move the scope into the work.
        ///
        /// The [guide](crate::guide::cancellation#finishing-work-when-the-caller-is-cancelled) covers hung work and
        /// shutdown.
        ///
        /// # Examples
        /// ```
        /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        /// let keeper = lockkeeper::Keeper::embedded();
        /// let stock = keeper.mutex("lock:stock:12").max_wait(std::time::Duration::from_secs(2));
        /// let sale = stock.carry(|hold| async move {
        ///     let fence = i64::from(hold.token());
        ///     // ... begin, update, commit ...
        ///     Ok::<_, lockkeeper::Error>(fence)
        /// });
        /// assert!(sale.await? > 0);
        /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
        /// ```
        fn carry;
    }
    impl MultiLock, after lock, with HoldView<()> {
        /// Like [`Mutex::run`], under all locks in the set. [`HoldView::token_of`] returns the token of each.
        fn run;
        /// Like [`Mutex::carry`], under all locks in the set.
        fn carry;
    }
    impl AnyMutex, after lock, with HoldView {
        /// Like [`Mutex::run`], under one of the names. [`HoldView::name`] says which.
        fn run;
        /// Like [`Mutex::carry`], under one of the names.
        fn carry;
    }
    impl RwLock, after read, with HoldView<()> {
        /// Like [`Mutex::run`], under a read lock.
        fn run_read;
        /// Like [`Mutex::carry`], under a read lock.
        fn carry_read;
    }
    impl RwLock, after write, with HoldView {
        /// Like [`Mutex::run`], under the write lock.
        fn run_write;
        /// Like [`Mutex::carry`], under the write lock.
        fn carry_write;
    }
    impl Semaphore, after acquire, with HoldView<()> {
        /// Like [`Mutex::run`], with one permit. For several, use
        /// [`SemaphorePermit::run`](crate::SemaphorePermit::run).
        fn run;
        /// Like [`Mutex::carry`], with one permit.
        fn carry;
    }
}
