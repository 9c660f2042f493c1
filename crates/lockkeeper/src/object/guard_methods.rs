//! A macro that gives each guard type the same public methods, with the same documentation.
//!
//! The methods only forward to `guard.rs`, `hold_view.rs` and `work.rs`. They are not in a trait, so users need no
//! import to call them.

/// Implements `Debug` and the common methods for a guard that wraps its [`Holds`](super::guard::Holds).
///
/// The first argument says which accessors the guard gets:
///
/// - `exclusive`: a name, an owner id and a fencing token, as for a mutex.
/// - `shared`: a name and an owner id, as for a read lock.
/// - `set`: none of these, as for a multi lock, which holds several names.
///
/// The rules that start with `@` are internal. `@named` adds the name and the owner id, and `@all` adds the methods
/// that every guard has. `@all` takes the type of the guard's token, and a function that returns the token. A guard
/// without a single token uses `()`.
///
/// `Error` and `Unlocked` must be in scope where the macro is used, because the documentation links to them.
macro_rules! hold_methods {
    (exclusive $guard:ident) => {
        impl $guard {
            /// The fencing token. Send it with every write to the protected resource.
            ///
            /// # Examples
            /// ```
            /// # #[tokio::main(flavor = "current_thread")]
            /// # async fn main() -> Result<(), lockkeeper::Error> {
            /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:order:1");
            /// let earlier = mutex.lock().await?.token();
            /// let guard = mutex.lock().await?;
            ///
            /// // Tokens rise, often with gaps. Let the resource reject any below the highest that it has seen.
            /// assert!(guard.token() > earlier);
            /// # Ok(()) }
            /// ```
            #[must_use]
            pub fn token(&self) -> $crate::Token {
                self.0.token
            }
        }

        hold_methods!(@named $guard);
        hold_methods!(@all $guard, $crate::Token, Self::token);
    };
    (shared $guard:ident) => {
        hold_methods!(@named $guard);
        hold_methods!(set $guard);
    };
    (set $guard:ident) => {
        hold_methods!(@all $guard, (), |_| ());
    };
    (@named $guard:ident) => {
        impl $guard {
            /// The name of the object.
            #[must_use]
            pub fn name(&self) -> &str {
                self.0.hold.target().name.as_str()
            }

            /// The owner id. Anyone who knows it can release the hold, so keep it out of logs.
            #[must_use]
            pub fn owner(&self) -> &str {
                self.0.hold.owner().as_str()
            }
        }
    };
    (@all $guard:ident, $token:ty, $token_of:expr) => {
        impl $guard {
            /// The time until the current deadline by the local clock, or zero if the hold is lost.
            ///
            /// A renewal or an extension can move the deadline.
            #[must_use]
            #[doc(alias("remainTimeToLive"))]
            pub fn remaining(&self) -> std::time::Duration {
                $crate::object::guard::Holds::least_remaining(&self.0)
            }

            /// Returns the state of the hold: held, doubtful or lost. This sends no request. A lost hold stays lost.
            ///
            /// On Redis and Kubernetes, a forced unlock goes unnoticed until the next renewal. With a fixed lease, that
            /// means until [`extend`](Self::extend), [`unlock`](Self::unlock) or the deadline.
            #[must_use]
            #[doc(alias("isHeldByCurrentThread"))]
            pub fn state(&self) -> $crate::HoldState {
                $crate::object::guard::Holds::worst_state(&self.0)
            }

            /// Completes when the hold is lost, no later than the deadline.
            ///
            /// The future is cancel safe. It does not borrow the guard, so it can move to another task. It
            /// keeps no lock once the guard is dropped. [`HoldView::lost`](crate::HoldView::lost) lists what else
            /// completes it.
            ///
            /// # Examples
            /// ```
            /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
            /// # async fn main() -> Result<(), lockkeeper::Error> {
            /// use lockkeeper::{Keeper, Lease};
            /// use std::time::Duration;
            ///
            /// let mutex = Keeper::embedded().mutex("lock:report");
            /// let guard = mutex.lease(Lease::fixed(Duration::from_secs(10))).lock().await?;
            /// let work = tokio::time::sleep(Duration::from_mins(1));
            ///
            /// // A guard alone does not stop your work. Check for the loss first, so that no work follows it.
            /// let is_done = tokio::select! {
            ///     biased;
            ///     _reason = guard.lost() => false,
            ///     () = work => true,
            /// };
            /// assert!(!is_done);
            /// # Ok(()) }
            /// ```
            #[inline]
            pub fn lost(&self) -> impl Future<Output = $crate::LossReason> + Send + use<> {
                $crate::object::hold_view::loss_of($crate::object::guard::Holds::parts(&self.0))
            }

            /// Returns a read-only view of the hold. If the guard is dropped instead of unlocked, the view
            /// [keeps the lock](crate::HoldView).
            #[must_use]
            pub fn view(&self) -> $crate::HoldView<$token> {
                $crate::HoldView::new($crate::object::guard::Holds::parts(&self.0), $token_of(self))
            }

            /// Extends the lease to at least `duration` from now.
            ///
            /// This never shortens the lease, and neither do later renewals. So after a crash, the lock can stay busy
            /// for all of `duration`. On a quorum, the
            /// [`quarantine`](crate::guide::failover#a-quorum-of-independent-masters) must cover `duration`, or a
            /// restarted node can allow two holders.
            ///
            /// The deadline is the end of the lease, minus 1% for clock drift and minus the
            /// [margin](crate::Mutex::margin) that gives cancelled work time to stop. It never exceeds the handle's
            /// [`max_hold`](crate::Mutex::max_hold). [`remaining`](Self::remaining) returns the resulting time.
            ///
            /// On PostgreSQL, etcd and ZooKeeper, the hold stays in the
            /// [session](crate::guide::etcd_and_zookeeper#sessions) that was chosen for its original lease. The
            /// deadline is never further away than that session's timeout. If `duration` is longer, each of the
            /// session's heartbeats moves the deadline forward, until `duration` is used up.
            ///
            /// # Errors
            /// - [`Error::Invalid`] if `duration` is not a valid lease. No request is sent.
            /// - [`Error::Lost`] if the hold is lost. During an outage, the call retries until the guard's deadline.
            /// - [`Error::Unreachable`], [`Error::NoQuorum`], [`Error::Refused`], [`Error::Tls`] or
            ///   [`Error::Unconfirmed`] if the extension was not confirmed. The previous deadline then applies,
            ///   although the server may keep the longer lease.
            ///
            /// # Cancel safety
            /// The lease may or may not have been extended on the server. The guard keeps its previous deadline.
            ///
            /// # Examples
            /// ```
            /// # #[tokio::main(flavor = "current_thread")]
            /// # async fn main() -> Result<(), lockkeeper::Error> {
            /// use lockkeeper::{Keeper, Lease};
            /// use std::time::Duration;
            ///
            /// let mutex = Keeper::embedded().mutex("lock:report");
            /// let guard = mutex.lease(Lease::fixed(Duration::from_secs(10))).lock().await?;
            ///
            /// // The time counts from now, and is not added to the lease. The deadline comes a little earlier.
            /// guard.extend(Duration::from_mins(1)).await?;
            ///
            /// // This holds on Redis. On a store with sessions, the session's timeout limits the remaining time.
            /// assert!((50..60).contains(&guard.remaining().as_secs()));
            /// # Ok(()) }
            /// ```
            pub async fn extend(&self, duration: std::time::Duration) -> Result<(), Error> {
                $crate::object::guard::extend_all($crate::object::guard::Holds::parts(&self.0), duration).await
            }

            /// Releases the hold and returns the outcome. This says that the work is done, so no view keeps the lock.
            ///
            /// If the reply is lost, the release is retried. If the first request had succeeded, the retry finds
            /// nothing and the result is [`Unlocked::Ended`].
            ///
            /// # Errors
            /// - [`Error::Lost`] if the hold was already lost, or if the server no longer has it after a forced unlock
            ///   or data loss. A [local hand-off](Unlocked::HandedOff) does not ask the server, and neither does an
            ///   unlock that leaves [other guards](Unlocked::StillHeld).
            /// - [`Error::ReleaseUnconfirmed`] if the server did not confirm the release before the deadline, or
            ///   refused it permanently.
            ///
            /// # Cancel safety
            /// The release continues in the background.
            ///
            /// # Examples
            /// ```
            /// # #[tokio::main(flavor = "current_thread")]
            /// # async fn main() -> Result<(), lockkeeper::Error> {
            /// let keeper = lockkeeper::Keeper::embedded();
            /// let mutex = keeper.mutex("lock:order:1");
            /// mutex.lock().await?.unlock().await?;
            /// assert!(!mutex.is_locked().await?);
            ///
            /// // Unlike dropping the guard, `unlock` tells you if the lock was lost during your work.
            /// let guard = mutex.lock().await?;
            /// _ = keeper.force_unlock("lock:order:1").await?;
            /// assert!(guard.unlock().await.unwrap_err().is_lost());
            /// # Ok(()) }
            /// ```
            pub async fn unlock(self) -> Result<Unlocked, Error> {
                $crate::object::guard::Holds::release(self.0).await
            }

            /// Runs `work` under this guard and then releases it, like [`Mutex::run`](crate::Mutex::run). The work is
            /// cancelled if the hold is lost.
            ///
            /// # Errors
            /// The work's own error, or else [`Error::Lost`] if the hold was lost before its release.
            ///
            /// # Cancel safety
            /// The work is dropped, and the hold is released in the background once its views are dropped too.
            pub async fn run<T, E, F>(self, work: impl FnOnce($crate::HoldView<$token>) -> F) -> Result<T, E>
            where
                F: Future<Output = Result<T, E>>,
                E: From<Error>,
            {
                let view = self.view();
                $crate::object::work::run_under(self.0, || work(view)).await
            }

            /// Like [`run`](Self::run), but in a separate task that keeps running if the caller is cancelled. See
            /// [`Mutex::carry`](crate::Mutex::carry).
            ///
            /// # Errors
            /// - [`Error::Closed`] if a [closing](crate::Keeper::close) keeper no longer accepts work. The work is not
            ///   started.
            /// - The work's own error, or else [`Error::Lost`] if the hold was lost before its release.
            ///
            /// # Panics
            /// If the work panics, the hold ends as after a cancelled `run`, and the panic propagates to the caller.
            ///
            /// # Cancel safety
            /// Once the future has been polled, the work runs until it finishes or the hold is lost. Its result is
            /// dropped.
            pub async fn carry<T, E, F>(self, work: impl FnOnce($crate::HoldView<$token>) -> F) -> Result<T, E>
            where
                F: Future<Output = Result<T, E>> + Send + 'static,
                T: Send + 'static,
                E: From<Error> + Send + 'static,
            {
                let view = self.view();
                $crate::object::work::carry_under(self.0, || work(view)).await
            }
        }

        impl std::fmt::Debug for $guard {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.view().debug(stringify!($guard), f)
            }
        }
    };
}
pub(super) use hold_methods;
