//! Spawns the engines' tasks.
//!
//! Tokio compiles its task code once for each type of future, so every task is spawned as the same boxed type.

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::engine::{Cause, StepError};

/// Starts a detached task.
pub(crate) fn spawn(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) {
    let work: BoxFuture<'static, ()> = Box::pin(work);
    drop(runtime.spawn(work));
}

/// Starts a task and returns a future for its result.
///
/// The future fails if the runtime shuts down first. Dropping it does not cancel the task.
pub(crate) fn run_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    spawn(runtime, async move { drop(sender.send(work.await)) });
    receiver
}

/// Like [`run_on`], for a request on the keeper's runtime. If that shuts down first, the request may have run.
pub(crate) fn request_on<T: Send + 'static>(
    keeper: &Handle,
    work: impl Future<Output = Result<T, StepError>> + Send + 'static,
) -> BoxFuture<'static, Result<T, StepError>> {
    let task = run_on(keeper, work);
    Box::pin(async move { task.await.map_err(|_| keeper_ended())? })
}

pub(crate) fn keeper_ended() -> StepError {
    StepError::possible(Cause::Unreachable("the keeper's runtime has shut down".to_owned()))
}
