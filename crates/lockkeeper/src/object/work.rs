//! Runs work under a hold: in the caller's future, or in a task that outlives the caller.

use std::future::poll_fn;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::oneshot;
use tracing::Instrument;

use super::guard::Holds;
use super::hold_handle::HoldHandle;
use crate::error::{Error, LossReason};
use crate::service::wait_queue::GuardInner;

/// What work runs under: the holds of a guard, or the lock of a job.
pub(super) trait WorkHold: Sized + Send + Sync + 'static {
    type Holds: Holds;

    fn holds(&self) -> &Self::Holds;

    /// Releases the holds once the work has ended. `lost` is set if one of them was lost by then.
    ///
    /// The future is first polled right after the work, so the caller cannot be cancelled in between.
    fn finish(self, is_ok: bool, lost: Option<LossReason>) -> impl Future<Output = Result<(), Error>> + Send;
}

impl<H: Holds> WorkHold for H {
    type Holds = Self;

    fn holds(&self) -> &Self {
        self
    }

    fn finish(self, _: bool, lost: Option<LossReason>) -> impl Future<Output = Result<(), Error>> + Send {
        release_after_work(self, lost)
    }
}

/// Runs `work`, cancels it if the hold is lost, and then releases the hold.
pub(super) async fn run_under<T, E, F>(inner: impl WorkHold, work: impl FnOnce() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
    E: From<Error>,
{
    let (result, lost) = until_lost(inner.holds(), work).await;
    let is_ok = matches!(result, Some(Ok(_)));
    outcome(result, inner.finish(is_ok, lost).await)
}

/// Runs `work` in a new task, which also releases the hold.
pub(super) async fn carry_under<T, E, F>(inner: impl WorkHold, work: F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>> + Send + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    let (sender, mut result) = oneshot::channel();
    let work = async move {
        let result = work.await;
        let failed = result.is_err();
        // The caller may be gone.
        let _ = sender.send(result);
        failed
    };
    let held = spawn(inner, work.boxed()).await;
    outcome(result.try_recv().ok(), held)
}

/// What the caller gets, where `result` is `None` for work that was cancelled. The work's own error outweighs a loss.
fn outcome<T, E: From<Error>>(result: Option<Result<T, E>>, held: Result<(), Error>) -> Result<T, E> {
    let value = result.transpose()?;
    held?;
    Ok(value.ok_or(Error::GONE)?)
}

/// The part of [`carry_under`] that does not depend on the work. `work` returns whether it failed.
///
/// The result is an error if the hold was lost.
fn spawn(inner: impl WorkHold, work: BoxFuture<'static, bool>) -> BoxFuture<'static, Result<(), Error>> {
    let parts = inner.holds().parts();
    let cores = Vec::from_iter(parts.iter().map(|part| Arc::clone(part.core())));
    let name = parts[0].hold.target().name.clone();
    let (caller, held) = oneshot::channel();
    let task = async move {
        let (failed, lost) = until_lost(inner.holds(), || work).await;
        let held = inner.finish(failed == Some(false), lost).await;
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

/// Runs `work` until it finishes or the hold is lost, and drops it. Returns its value and any loss.
async fn until_lost<F: Future>(
    inner: &impl Holds,
    work: impl FnOnce() -> F,
) -> (Option<F::Output>, Option<LossReason>) {
    let value = tokio::select! {
        biased;
        // After a pause the work may wake before the timer does. It must not take another step.
        _ = poll_fn(|_| inner.first_loss().map_or(Poll::Pending, Poll::Ready)) => None,
        value = work() => Some(value),
        _ = HoldHandle::new(inner.parts(), ()).lost() => None,
    };
    (value, inner.first_loss())
}

/// Releases one part, and returns the error if there is one within the response limit.
///
/// A silent server must not withhold the result for a whole lease. The release continues in the background.
async fn release_briefly(part: Arc<GuardInner>) -> Option<Error> {
    let core = Arc::clone(part.core());
    let timeout = core.clock_now().plus(core.settings.response_timeout);
    core.timeout_at(timeout, part.unlock()).await?.err()
}

/// Releases all parts. Fails if the hold was `lost` during the work, or if its release finds it gone.
async fn release_after_work(inner: impl Holds, lost: Option<LossReason>) -> Result<(), Error> {
    let releases = Vec::from_iter(inner.parts().iter().cloned().map(release_briefly));
    drop(inner);
    let mut errors = join_all(releases).await.into_iter().flatten();
    match (lost, errors.find(Error::is_lost)) {
        (Some(reason), _) | (None, Some(Error::Lost(reason))) => Err(Error::Lost(reason)),
        (None, _) => Ok(()),
    }
}
