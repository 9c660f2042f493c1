use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::base::lease::Lease;
use crate::engine::{Lane, Renew, Renewed};
use crate::error::{Error, LossReason};
use crate::object::hold_handle::HoldHandle;
use crate::service::guard::GuardInner;
use crate::service::hold::HoldState;
use crate::service::release::Unlocked;
use crate::service::retry::ask_until;

/// Lengthens the hold so that it ends no sooner than `duration` from now.
pub(crate) fn extend(inner: &Arc<GuardInner>, duration: Duration) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let hold = &inner.hold;
        let core = inner.core();
        let terms = Lease::fixed(duration).terms(hold.spec.terms.margin)?;
        if let HoldState::Lost(reason) = inner.state() {
            return Err(Error::Lost(reason));
        }
        let renewal = || Renew {
            target: Arc::clone(&hold.target),
            owner: hold.owner.clone(),
            lease: terms.milliseconds,
            longest: hold.longest_lease(terms.milliseconds),
            refresh_token: true,
            requests: Arc::clone(&hold.requests),
        };
        let until = hold.deadline();
        let answer = tokio::select! {
            answer = ask_until(core, Lane::Foreground, &hold.target.name, until, |_| false, renewal) => answer,
            reason = HoldHandle::new(inner).lost() => return Err(Error::Lost(reason)),
        };
        let answer = answer.map_err(|error| error.into_error("extending the hold", &hold.target))?;
        match answer.reply {
            Renewed::Held => hold.confirm(answer.sent, terms.trusted(), core.now()),
            Renewed::Gone => {
                hold.lose(LossReason::GoneOnServer);
            }
        }
        match inner.state() {
            HoldState::Lost(reason) => Err(Error::Lost(reason)),
            _ => Ok(()),
        }
    })
}

/// Gives a turn up, and tells what became of the hold.
pub(crate) async fn unlock(inner: Arc<GuardInner>) -> Result<Unlocked, Error> {
    match Arc::try_unwrap(inner) {
        Ok(inner) => inner.unlock().await,
        Err(_) => Ok(Unlocked::StillHeld),
    }
}

/// What became of work that outcome under a hold: by [`Mutex::run`], [`JobLock::run`](crate::JobLock::run), or a guard's `run`.
#[derive(Debug)]
#[non_exhaustive]
pub struct RunOutcome<T> {
    /// What the work returned; `None` if it was cancelled because the hold was lost.
    pub value: Option<T>,
    /// Why the hold was lost, if it was, while the work outcome or just as it ended.
    pub lost: Option<LossReason>,
    /// What became of the lock afterwards.
    pub release: Result<Unlocked, Error>,
}

/// Runs `work` under a hold, cancels it when that is lost, and gives the hold up after its end.
pub(crate) async fn run_under<F: Future>(
    inner: Arc<GuardInner>,
    work: impl FnOnce(HoldHandle) -> F,
) -> RunOutcome<F::Output> {
    let handle = HoldHandle::new(&inner);
    let value = {
        let lost = pin!(handle.lost());
        // Ends with this block, before the release below.
        let work = pin!(work(handle.clone()));
        tokio::select! {
            value = work => Some(value),
            _ = lost => None,
        }
    };
    let lost = match inner.state() {
        HoldState::Lost(reason) => Some(reason),
        _ => None,
    };
    RunOutcome {
        value,
        lost,
        release: unlock(inner).await,
    }
}

/// The `Debug` output of a guard. It omits the owner id, which is a secret.
pub(super) fn debug(inner: &GuardInner, type_name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.debug_struct(type_name)
        .field("name", &inner.hold.target.name)
        .field("token", &inner.token)
        .field("state", &inner.state())
        .finish_non_exhaustive()
}

/// Implements `Debug` and the common methods for a guard that wraps an `Arc<GuardInner>`.
///
/// `Error` and `Unlocked` must be in scope, because the documentation links to them.
macro_rules! hold_methods {
    ($guard:ident) => {
        impl $guard {
            /// The name of the object.
            #[must_use]
            pub fn name(&self) -> &str {
                self.0.hold.target.name.as_str()
            }
        }

        hold_methods!($guard without name);
    };
    ($guard:ident without name) => {
        impl $guard {
            /// The text that marks the hold on the server. Whoever knows it can free the lock: keep it out of logs.
            #[must_use]
            pub fn owner(&self) -> &str {
                self.0.hold.owner.as_str()
            }

            /// How long the hold may still be believed by this process's clock, renewals to come aside; zero once it is lost.
            #[must_use]
            pub fn remaining(&self) -> std::time::Duration {
                $crate::object::hold_handle::remaining(&self.0.hold, self.0.core())
            }

            /// Held, doubtful or lost, without asking anybody. Once lost, always lost.
            ///
            /// A fixed lease learns of a forced unlock only by [`extend`](Self::extend), [`unlock`](Self::unlock) or its deadline.
            #[must_use]
            pub fn state(&self) -> $crate::HoldState {
                self.0.state()
            }

            /// Ends when the hold is lost, with the reason, and no later than the deadline.
            ///
            /// Cancel safe: dropping the future changes nothing. It borrows nothing, so it can go into another task.
            pub fn lost(&self) -> impl Future<Output = $crate::LossReason> + Send + use<> {
                self.handle().lost()
            }

            /// A view of the hold for others, which does not keep it.
            #[must_use]
            pub fn handle(&self) -> $crate::HoldHandle {
                $crate::HoldHandle::new(&self.0)
            }

            /// Lengthens the lease so that it ends no sooner than `duration` from now. Never shortens it. May be called any number of
            /// times; the guard stays the same.
            ///
            /// As with any lease, the deadline lies before its end by drift and margin, and a
            /// longest hold ends it all the same: [`remaining`](Self::remaining) tells what it came to.
            ///
            /// # Errors
            /// [`Error::Lease`] for a duration that is no lease, before anything is sent; [`Error::Lost`] if the hold is or turns out to be
            /// lost; [`Error::Unreachable`] or [`Error::Refused`] if the server did not confirm in time: the hold then lives on as long
            /// as it had.
            ///
            /// # Cancelling
            /// The hold may or may not have been lengthened on the server; the guard does not count on it.
            pub async fn extend(&self, duration: std::time::Duration) -> Result<(), Error> {
                $crate::object::guard::extend(&self.0, duration).await
            }

            /// Gives the lock up and tells what became of it.
            ///
            /// If the reply to a release is lost, the release is repeated. The repeat finds nothing if the first one worked, so the result is
            /// then [`Unlocked::Ended`].
            ///
            /// # Errors
            /// [`Error::Lost`] if the hold had been lost before; [`Error::NotHeld`] if the server has no record of it (it was freed by
            /// force, or the server lost its data); [`Error::OutcomeUnknown`] if no server answered while the hold lasted: the release is then
            /// repeated in the background until it is confirmed or the lease is over.
            ///
            /// # Cancelling
            /// The release goes on in the background.
            pub async fn unlock(self) -> Result<Unlocked, Error> {
                $crate::object::guard::unlock(self.0).await
            }

            /// Runs `work` under this hold, cancels it when the hold is lost, and gives the lock up after its end.
            ///
            /// For callers that wait in one place and work in another: waiting in a future that may be dropped, and working in a task
            /// that is carried through. The work gets a view of the hold; its value comes back beside the hold's fate and the outcome of
            /// the release.
            ///
            /// # Cancelling
            /// Dropping the future drops the work, then frees the lock in the background.
            ///
            /// ```
            /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            /// let keeper = lockkeeper::Keeper::embedded();
            /// let guard = keeper.mutex("report").lock().await?;
            /// let working = tokio::spawn(guard.run(|hold| async move { hold.token().get() }));
            /// assert!(working.await.unwrap().value.is_some());
            /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
            /// ```
            pub async fn run<F: Future>(self, work: impl FnOnce($crate::HoldHandle) -> F) -> $crate::RunOutcome<F::Output> {
                $crate::object::guard::run_under(self.0, work).await
            }
        }

        impl std::fmt::Debug for $guard {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                $crate::object::guard::debug(&self.0, stringify!($guard), f)
            }
        }
    };
}
pub(super) use hold_methods;
