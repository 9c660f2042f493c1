//! The tokio runtime on which a keeper runs its background tasks.
//!
//! A keeper that connects to a server runs it on a thread of its own, *the keeper's thread*. An *embedded* keeper,
//! which has its store in memory, normally shares the user's runtime.

use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Sleep;

use crate::engine::StepError;
use crate::error::Error;

/// Runs renewals, revocations and dispatchers.
///
/// On a thread of its own, neither blocking user code nor the end of the user's runtime can stop these tasks. An
/// embedded keeper instead uses the runtime in which it was created. If a test pauses or advances that runtime's clock,
/// the keeper's timers then follow.
#[derive(Debug)]
pub(crate) struct Executor {
    handle: Handle,
    /// Notifying this ends the executor's own thread. `None` if the executor uses an existing runtime.
    stop: Option<Arc<Notify>>,
    /// Whether the executor serves the embedded engine. [`spawn_short`](Self::spawn_short) then first polls a task on
    /// the calling thread, because that engine's steps need no I/O, and so can finish in that first poll.
    is_embedded: bool,
}

impl Executor {
    /// Starts a thread with its own runtime. The thread ends when the executor is dropped.
    pub(crate) fn thread() -> Result<Self, Error> {
        let started = Self::on(thread::Builder::new().name("lockkeeper".to_owned()));
        started
            .map_err(|error| StepError::not_sent(error.to_string()).into_nameless_error("starting the keeper's thread"))
    }

    fn on(thread: thread::Builder) -> io::Result<Self> {
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);

        // The thread starts before its runtime exists. Otherwise a failure to start would drop the runtime here, which
        // panics in async code.
        let (sender, receiver) = mpsc::channel::<Runtime>();
        thread.spawn(move || {
            if let Ok(runtime) = receiver.recv() {
                runtime.block_on(stopped.notified());
            }
        })?;

        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        sender.send(runtime).expect("the thread waits for its runtime");

        Ok(Self {
            handle,
            stop: Some(stop),
            is_embedded: false,
        })
    }

    /// Like [`thread`](Self::thread), for callers that cannot return an error.
    ///
    /// # Panics
    /// If the system cannot start a thread, as `std::thread::spawn` does.
    pub(crate) fn thread_or_panic() -> Self {
        Self::thread().unwrap_or_else(|error| panic!("{error}"))
    }

    /// Uses an existing runtime.
    pub(crate) fn shared(handle: Handle) -> Self {
        Self {
            handle,
            stop: None,
            is_embedded: false,
        }
    }

    /// The executor of an embedded keeper: the current runtime, or a thread if there is none.
    pub(crate) fn embedded() -> Self {
        let mut executor = Handle::try_current().map_or_else(|_| Self::thread_or_panic(), Self::shared);
        executor.is_embedded = true;
        executor
    }

    /// Whether the executor sends requests to a server from its own thread.
    ///
    /// A thread that ends blocks until its releases are answered, so that the process does not exit before they are
    /// sent (`service/flush.rs`). It may do so only if this is true. On a shared runtime, the blocked thread might be
    /// the very one that has to send the releases.
    pub(super) const fn sends_from_own_thread(&self) -> bool {
        self.stop.is_some() && !self.is_embedded
    }

    /// Creates a tokio timer. If the calling thread has no runtime, the executor's runtime drives the timer.
    pub(crate) fn sleep(&self, span: Duration) -> Sleep {
        let _context = Handle::try_current().is_err().then(|| self.handle.enter());
        tokio::time::sleep(span)
    }

    /// Spawns a task that usually ends with its first request, such as a release.
    ///
    /// With the embedded engine, the task is first polled on the calling thread, and spawned only if it is not finished
    /// then. So a release usually takes effect before this call returns.
    pub(super) fn spawn_short(&self, mut task: BoxFuture<'static, ()>) {
        if !self.is_embedded || (&mut task).now_or_never().is_none() {
            self.handle.spawn(task);
        }
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        // Boxed, so that tokio's task code is compiled once instead of once per future type.
        self.handle.spawn(work.boxed());
    }

    /// Spawns a last task, and keeps the executor's thread running until that task is done.
    ///
    /// Dropping the executor normally ends its thread at once. A keeper that is being dropped calls this first, so that
    /// it can still remove its session or process record from the server.
    pub(super) fn stop_after(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        // Dropping the executor that has `stop` ends the thread. So move `stop` from `self` into a second executor,
        // which is dropped when `work` is done.
        let successor = Self {
            handle: self.handle.clone(),
            stop: self.stop.take(),
            is_embedded: self.is_embedded,
        };
        self.spawn(async move {
            work.await;
            drop(successor);
        });
    }

    /// Spawns the user's code on the caller's runtime, or on another thread if the caller has none.
    ///
    /// That code may block, so it must never run on the thread that renews the leases.
    #[inline]
    pub(crate) fn spawn_for_user(&self, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        match Handle::try_current() {
            // The current runtime is usually the user's. But it may be that of the keeper's thread, for example because
            // a call of the blocking API has entered it. The work then goes to that runtime's pool of blocking threads,
            // as it does if there is no current runtime.
            Ok(current) if self.stop.is_none() || current.id() != self.handle.id() => current.spawn(work),
            _ => self.handle.spawn_blocking(|| Handle::current().block_on(work)),
        }
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Some(stop) = &self.stop {
            stop.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    async fn a_thread_that_cannot_start_is_an_error() {
        let too_large = thread::Builder::new().stack_size(usize::MAX / 2);
        assert!(Executor::on(too_large).is_err());
    }
}
