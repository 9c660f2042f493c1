//! Spawns the engines' tasks.
//!
//! Tokio compiles its task code once for each type of future, so every task is spawned as the same boxed type.

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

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
