//! Helpers that spawn, join and wait without adding much compiled code.
//!
//! Tokio's task code is compiled once for each type of future. These helpers box every future, so that all share one
//! type.

use std::pin::Pin;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, maybe_done};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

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

/// Runs the futures at the same time, and returns their results in order.
///
/// `futures_util::future::join_all` does the same, but is compiled once for each type of future.
pub(crate) fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    // `maybe_done` stores the result inside its future, and itself yields `()`. So `run_all` needs no type parameter,
    // and is compiled only once.
    let mut futures: Vec<_> = futures.into_iter().map(|future| maybe_done(future.boxed())).collect();
    Box::pin(async move {
        run_all(futures.iter_mut().map(|future| future.boxed()).collect()).await;
        futures
            .iter_mut()
            .filter_map(|future| Pin::new(future).take_output())
            .collect()
    })
}

fn run_all(futures: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, Vec<()>> {
    futures_util::future::join_all(futures).boxed()
}

/// Waits until `condition` holds, and checks it again after each `notify_waiters`.
pub(crate) async fn notified_until(changed: &Notify, condition: impl Fn() -> bool) {
    loop {
        // The future receives `notify_waiters` from its creation on, even before it is polled.
        let notified = changed.notified();
        if condition() {
            return;
        }
        notified.await;
    }
}
