//! Runs the library's futures for the blocking API.
//!
//! A blocking call polls the same future as its async counterpart, on the calling thread. Between two polls the thread
//! is parked. The keeper's `Executor`, the runtime of its background thread, drives the timers and connections. So the
//! caller needs no runtime of its own.
//!
//! Tests can run a keeper in *virtual time*, a clock that they advance themselves. That clock must not advance while a
//! thread in a blocking call has work to do, or the call could time out only because its thread was slow. So each such
//! thread shows whether it is busy, in a `ParkedThread`.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::thread::{self, Thread};

use tokio::runtime::Handle;
use tokio::task::coop;

use super::Core;
use super::executor::Executor;
use crate::error::{Error, InvalidInput};

/// Runs a future to its end on this thread. Fails if the thread is running a tokio task, and so must not block.
pub(crate) fn block_on<F: Future>(core: &Core, future: F) -> Result<F::Output, Error> {
    check_may_block()?;
    Ok(run(&core.executor, Some(core), pin!(future)))
}

/// Like [`block_on`], for a future that `work` builds from `value`.
///
/// If this thread must not block, `value` is returned with the error. For example, the caller of a rejected upgrade
/// thus gets its read guard back.
pub(crate) fn block_on_with<T, F: Future>(
    core: &Core,
    value: T,
    work: impl FnOnce(T) -> F,
) -> Result<F::Output, (T, Error)> {
    match check_may_block() {
        Ok(()) => Ok(run(&core.executor, Some(core), pin!(work(value)))),
        Err(error) => Err((value, error)),
    }
}

/// Like [`block_on`] before a keeper exists, on a temporary executor.
pub(crate) fn block_on_alone<F: Future>(future: F) -> Result<F::Output, Error> {
    check_may_block()?;
    Ok(run(&Executor::thread()?, None, pin!(future)))
}

/// Runs a future to its end on this thread. `core` is `None` if no keeper exists yet.
fn run<T>(executor: &Executor, core: Option<&Core>, mut future: Pin<&mut dyn Future<Output = T>>) -> T {
    let mut output = None;
    park_on(executor, core, &mut |context| {
        output = Some(ready!(future.as_mut().poll(context)));
        Poll::Ready(())
    });
    output.unwrap_or_else(|| unreachable!("`park_on` returns only when the future is ready"))
}

/// Calls `poll` until it is ready, and parks the thread in between. Not generic, so it is compiled once.
fn park_on(executor: &Executor, core: Option<&Core>, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) {
    let _runtime = executor.handle().enter();
    let parked = Arc::new(ParkedThread {
        thread: thread::current(),
        woken: AtomicBool::new(false),
        is_polling: AtomicBool::new(true),
    });
    if let Some(core) = core {
        core.time.add_thread(&parked);
    }

    let waker = Waker::from(Arc::clone(&parked));
    while poll(&mut Context::from_waker(&waker)).is_pending() {
        parked.is_polling.store(false, Ordering::Release);
        while !parked.woken.load(Ordering::Acquire) {
            thread::park();
        }

        // The thread counts as busy while either flag is set. So set `is_polling` before clearing `woken`. In the other
        // order, virtual time could find both flags clear, and advance.
        parked.is_polling.store(true, Ordering::Release);
        parked.woken.swap(false, Ordering::AcqRel);
    }
}

/// A thread in a blocking call. It is also the waker of that call's future.
pub(crate) struct ParkedThread {
    thread: Thread,
    /// Set by the waker, and cleared just before the next poll.
    woken: AtomicBool,
    /// False while the thread waits to be woken. Only virtual time reads this.
    is_polling: AtomicBool,
}

impl ParkedThread {
    /// Whether the thread is polling its future or is about to, so that virtual time must wait for it.
    ///
    /// It is false if the thread asks about itself. The thread that advances the time would otherwise wait for itself.
    pub(crate) fn is_busy_elsewhere(&self) -> bool {
        let is_busy = self.woken.load(Ordering::Acquire) || self.is_polling.load(Ordering::Acquire);
        is_busy && self.thread.id() != thread::current().id()
    }
}

impl Wake for ParkedThread {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// Fails inside a tokio task, where blocking would stall the other tasks of the thread.
///
/// It is not enough to check for a current runtime, because code in `spawn_blocking` and `block_in_place` has one and
/// may block. What differs is tokio's *cooperative budget*, the number of operations that a task may do in one poll. It
/// is limited inside an async task, and unlimited everywhere else.
///
/// So this function takes one unit of the budget after another, each with a *probe*. If the budget runs out, the thread
/// is in a task. Afterwards the function gives the units back.
pub(crate) fn check_may_block() -> Result<(), Error> {
    /// More than tokio's budget for one poll.
    const MAX_PROBES: usize = 256;

    if Handle::try_current().is_err() {
        return Ok(());
    }

    let mut probes = Vec::with_capacity(MAX_PROBES);
    while probes.len() < MAX_PROBES
        && let Poll::Ready(probe) = coop::poll_proceed(&mut Context::from_waker(Waker::noop()))
    {
        probes.push(probe);
    }
    let is_task = probes.len() < MAX_PROBES;

    // Dropping a probe restores the budget from before it, so the first must be dropped last.
    for probe in probes.into_iter().rev() {
        drop(probe);
    }

    if is_task {
        let detail = "blocking inside async code; await the async method, or move the call into tokio's spawn_blocking";
        return Err(Error::invalid(InvalidInput::Call, detail));
    }
    Ok(())
}
