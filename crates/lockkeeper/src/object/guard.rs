//! What all guards have in common: extending, releasing, and running work under the hold.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use crate::base::lease::Lease;
use crate::error::{Error, LossReason};
use crate::object::hold_handle::{HoldHandle, remaining, worst};
use crate::service::hold::{HoldState, Unlocked};
use crate::service::wait_queue::GuardInner;

/// The inside of a guard: one hold, or those of a multi lock.
pub(super) trait Holds: Send + Sync + 'static {
    /// There is at least one.
    fn parts(&self) -> &[Arc<GuardInner>];

    fn handle(&self) -> HoldHandle;

    /// Releases all parts. If the future is dropped, that continues in the background.
    fn release(self) -> impl Future<Output = Result<Unlocked, Error>> + Send;

    fn worst_state(&self) -> HoldState {
        worst(self.parts().iter().map(|part| part.state()))
    }

    fn first_loss(&self) -> Option<LossReason> {
        self.parts().iter().find_map(|part| part.loss())
    }

    fn least_remaining(&self) -> Duration {
        let times = self.parts().iter().map(|part| remaining(&part.hold, part.core()));
        times.min().unwrap_or_default()
    }
}

impl Holds for Arc<GuardInner> {
    fn parts(&self) -> &[Self] {
        std::slice::from_ref(self)
    }

    fn handle(&self) -> HoldHandle {
        HoldHandle::new(self)
    }

    fn release(self) -> impl Future<Output = Result<Unlocked, Error>> + Send {
        self.unlock()
    }
}

/// Combines the results of all parts. A loss outweighs other errors.
pub(super) fn all_of<T>(results: Vec<Result<T, Error>>) -> Result<Vec<T>, Error> {
    match results
        .iter()
        .find_map(|result| result.as_ref().err().filter(|error| error.is_lost()))
    {
        Some(lost) => Err(lost.clone()),
        None => results.into_iter().collect(),
    }
}

/// Extends the lease of each part.
pub(super) async fn extend_all(parts: &[Arc<GuardInner>], duration: Duration) -> Result<(), Error> {
    for part in parts {
        Lease::fixed(duration).terms(part.hold.spec().terms.margin)?;
    }
    let extensions = Vec::from_iter(parts.iter().map(|part| extend(part, duration)));
    all_of(join_all(extensions).await)?;
    parts.iter().try_for_each(|part| part.check())
}

/// Extends the lease to at least `duration` from now.
pub(crate) fn extend(inner: &Arc<GuardInner>, duration: Duration) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let terms = Lease::fixed(duration).terms(inner.hold.spec().terms.margin)?;
        inner.check()?;
        tokio::select! {
            biased;
            // Both end at the deadline, and the loss says more than the failed request.
            reason = HoldHandle::new(inner).lost() => Err(Error::Lost(reason)),
            extended = inner.extend(terms) => extended,
        }
    })
}

/// Releases one part, and returns the error if there is one within the response limit.
///
/// A silent server must not withhold the result for a whole lease. The release continues in the background.
async fn release_briefly(part: Arc<GuardInner>) -> Option<Error> {
    let core = Arc::clone(part.core());
    let limit = core.clock_now().plus(core.settings.response_limit);
    core.timeout_at(limit, part.unlock()).await?.err()
}

/// Releases all parts. Fails if the hold was `lost` during the work, or if its release finds it gone.
pub(super) async fn release_after_work(inner: impl Holds, lost: Option<LossReason>) -> Result<(), Error> {
    let releases = Vec::from_iter(inner.parts().iter().cloned().map(release_briefly));
    drop(inner);
    let mut errors = join_all(releases).await.into_iter().flatten();
    match (lost, errors.find(Error::is_lost)) {
        (Some(reason), _) | (None, Some(Error::Lost(reason))) => Err(Error::Lost(reason)),
        (None, _) => Ok(()),
    }
}

/// Runs `work`, cancels it if the hold is lost, and then releases the hold.
pub(super) async fn run_under<F: Future>(
    inner: impl Holds,
    work: impl FnOnce(HoldHandle) -> F,
) -> Result<F::Output, Error> {
    let (value, lost) = until_lost(&inner, work).await;
    release_after_work(inner, lost).await?;
    value.ok_or(Error::GONE)
}

/// Runs `work` until it finishes or the hold is lost, and drops it. Returns its value and any loss.
pub(super) async fn until_lost<F: Future>(
    inner: &impl Holds,
    work: impl FnOnce(HoldHandle) -> F,
) -> (Option<F::Output>, Option<LossReason>) {
    let handle = inner.handle();
    let value = tokio::select! {
        biased;
        // After a pause the work may wake before the timer does. It must not take another step.
        _ = poll_fn(|_| inner.first_loss().map_or(Poll::Pending, Poll::Ready)) => None,
        value = work(handle.clone()) => Some(value),
        _ = handle.lost() => None,
    };
    (value, inner.first_loss())
}

/// The `Debug` output of a guard. It omits the owner id, which is a secret.
pub(super) fn debug(inner: &impl Holds, type_name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let mut output = f.debug_struct(type_name);
    for part in inner.parts() {
        output.field("name", &part.hold.target().name);
        // Readers and permits have no token.
        if part.token.get() != 0 {
            output.field("token", &part.token);
        }
    }
    output.field("state", &inner.worst_state()).finish_non_exhaustive()
}

/// Implements `Debug` and the common methods for a guard that wraps its [`Holds`].
///
/// `Error` and `Unlocked` must be in scope, because the documentation links to them.
macro_rules! hold_methods {
    ($guard:ident) => {
        impl $guard {
            /// The name of the object.
            #[must_use]
            pub fn name(&self) -> &str {
                self.0.hold.target().name.as_str()
            }

            /// The owner id. It is enough to release the hold, so keep it out of logs.
            #[must_use]
            pub fn owner(&self) -> &str {
                self.0.hold.owner().as_str()
            }
        }

        hold_methods!($guard without name);
    };
    ($guard:ident without name) => {
        impl $guard {
            /// The time until the current deadline by the local clock, or zero if the hold is lost.
            ///
            /// Each renewal moves the deadline.
            #[must_use]
            pub fn remaining(&self) -> std::time::Duration {
                $crate::object::guard::Holds::least_remaining(&self.0)
            }

            /// Whether the hold is held, doubtful or lost. This sends no request. A lost hold stays lost.
            ///
            /// With a fixed lease on Redis, a forced unlock goes unnoticed until [`extend`](Self::extend),
            /// [`unlock`](Self::unlock) or the deadline.
            #[must_use]
            pub fn state(&self) -> $crate::HoldState {
                $crate::object::guard::Holds::worst_state(&self.0)
            }

            /// Completes when the hold is lost, at the deadline at the latest.
            ///
            /// The future is cancel safe. It does not borrow the guard, so it can move to another task.
            pub fn lost(&self) -> impl Future<Output = $crate::LossReason> + Send + use<> {
                self.handle().lost()
            }

            /// Returns a read-only view of the hold that does not keep it alive.
            #[must_use]
            pub fn handle(&self) -> $crate::HoldHandle {
                $crate::object::guard::Holds::handle(&self.0)
            }

            /// Extends the lease to at least `duration` from now.
            ///
            /// This never shortens the lease, and can be called repeatedly.
            ///
            /// The deadline is earlier than the lease's end by the drift allowance and the margin. A maximum hold time
            /// still applies. [`remaining`](Self::remaining) returns the resulting time.
            ///
            /// On PostgreSQL, etcd and ZooKeeper, the hold stays in the [session](crate::guide::consensus#sessions) of
            /// its first lease. The deadline is never further away than that lease, and rises with each heartbeat.
            ///
            /// # Errors
            /// - [`Error::Invalid`] if `duration` is not a valid lease. No request is sent.
            /// - [`Error::Lost`] if the hold is lost.
            /// - [`Error::Unreachable`] or [`Error::Refused`] if the server did not confirm in time. The previous
            ///   deadline still applies.
            ///
            /// # Cancelling
            /// The lease may or may not have been extended on the server. The guard keeps its previous deadline.
            pub async fn extend(&self, duration: std::time::Duration) -> Result<(), Error> {
                $crate::object::guard::extend_all($crate::object::guard::Holds::parts(&self.0), duration).await
            }

            /// Releases the hold and returns the outcome.
            ///
            /// If the reply is lost, the release is retried. If the first request had succeeded, the retry finds
            /// nothing and the result is [`Unlocked::Ended`].
            ///
            /// # Errors
            /// - [`Error::Lost`] if the hold was already lost, or if the server has no record of it after a forced
            ///   unlock or a data loss.
            /// - [`Error::OutcomeUnknown`] if the server did not reply while the hold lasted. The release is retried in
            ///   the background until it is confirmed or the lease expires.
            ///
            /// # Cancelling
            /// The release continues in the background.
            pub async fn unlock(self) -> Result<Unlocked, Error> {
                $crate::object::guard::Holds::release(self.0).await
            }

            /// Runs `work`, cancels it if the hold is lost, and then releases the hold.
            ///
            /// The work receives a [`HoldHandle`](crate::HoldHandle). For work that must outlive its caller, use
            /// [`carry`](Self::carry).
            ///
            /// # Errors
            /// [`Error::Lost`] if the hold was lost before its release, as for [`Mutex::run`](crate::Mutex::run).
            ///
            /// # Cancelling
            /// The work is dropped, and then the hold is released in the background.
            ///
            /// ```
            /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            /// let keeper = lockkeeper::Keeper::embedded();
            /// let guard = keeper.mutex("report").lock().await?;
            /// let working = tokio::spawn(guard.run(|hold| async move { hold.token().get() }));
            /// assert!(working.await.unwrap()? > 0);
            /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
            /// ```
            pub async fn run<F: Future>(
                self,
                work: impl FnOnce($crate::HoldHandle) -> F,
            ) -> Result<F::Output, Error> {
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
