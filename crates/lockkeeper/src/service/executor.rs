//! The runtime for a keeper's background tasks.

use std::sync::Arc;
use std::{io, thread};

use futures_util::FutureExt;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;

/// Runs renewals, revocations and dispatchers.
///
/// For Redis it has its own thread, so that neither blocking user code nor the end of the user's runtime can stop these
/// tasks. The embedded engine does not need that. It uses the runtime in which it was created, whose clock may be
/// paused.
#[derive(Debug)]
pub(crate) struct Executor {
    handle: Handle,
    stop: Option<Arc<Notify>>,
}

impl Executor {
    /// Starts a thread with its own runtime. The thread ends when the executor is dropped.
    pub(crate) fn thread() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        thread::Builder::new()
            .name("lockkeeper".to_owned())
            .spawn(move || runtime.block_on(stopped.notified()))?;
        Ok(Self {
            handle,
            stop: Some(stop),
        })
    }

    /// Like [`thread`](Self::thread), for callers that cannot return an error.
    ///
    /// # Panics
    /// If the system cannot start a thread, as `std::thread::spawn` does.
    pub(crate) fn thread_or_panic() -> Self {
        Self::thread().unwrap_or_else(|error| panic!("cannot start the keeper's thread: {error}"))
    }

    /// Uses an existing runtime.
    pub(crate) fn shared(handle: Handle) -> Self {
        Self { handle, stop: None }
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        // Boxed, so that tokio's task code is compiled once instead of once per future type.
        self.handle.spawn(work.boxed());
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Some(stop) = &self.stop {
            stop.notify_one();
        }
    }
}
