//! Runs futures on tokio behind trait objects.
//!
//! Tokio's scheduler code is compiled once for each type of future that it runs. Erasing the type shortens the build.

use std::pin::{Pin, pin};

use tokio::runtime::Runtime;

/// Spawns a task on the current runtime.
#[cfg(feature = "console")]
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> tokio::task::JoinHandle<()> {
    tokio::spawn::<futures_util::future::BoxFuture<'static, ()>>(Box::pin(task))
}

/// Runs a future to completion on `runtime`, and blocks the calling thread meanwhile.
pub(crate) fn block_on<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    let mut output = None;
    // Boxed, because the async block below would otherwise contain two copies of a possibly large future.
    let future = Box::pin(future);
    runtime.block_on::<Pin<&mut dyn Future<Output = ()>>>(pin!(async { output = Some(future.await) }));
    output.expect("the future has completed")
}

/// Like [`block_on`], and then shuts the runtime down without waiting.
///
/// Dropping the runtime instead would block for as long as a DNS lookup hangs.
pub(crate) fn block_on_and_shut_down<T>(runtime: Runtime, future: impl Future<Output = T>) -> T {
    let output = block_on(&runtime, future);
    runtime.shutdown_background();
    output
}
