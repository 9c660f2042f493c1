//! Keeps a process from exiting before its background releases are answered.
//!
//! Dropping a guard does not wait for the server. It leaves the release to the keeper's thread, which dies with the
//! process. If `main` returned right after the drop, the release might never be sent, and the lock would stay until its
//! lease expires.
//!
//! To *flush* is to wait for these releases. Each thread that has started a release flushes when that thread ends, in
//! the destructor of a thread-local value. This delays the exit, because the process runs the destructors of its main
//! thread, and a tokio runtime waits for its workers when it shuts down.
//!
//! The obvious alternative is to flush when the keeper is dropped. [`FlushOnDrop`] does that too, but it is only a
//! fallback, for these reasons:
//!
//! - A guard may outlive its keeper.
//! - A keeper in a `static` is never dropped.
//! - Waiting inside a task would stall a runtime that still has other work.
//!
//! On Windows, a thread cannot wait in such a destructor, so only the fallback applies.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use crate::base::{lock, lock_std};

/// Whether the main thread's thread-local values are dropped while the other threads still run.
///
/// Only then can the main thread flush at its end, because the keeper's thread must still be there to send the
/// releases.
const MAIN_THREAD_FLUSHES: bool = cfg!(any(all(target_os = "linux", target_env = "gnu"), target_os = "macos"));

thread_local! {
    static OF_THREAD: RefCell<FlushAtThreadEnd> = const { RefCell::new(FlushAtThreadEnd(Vec::new())) };
}

/// Flushes when its thread ends. It lists each keeper for which the thread has started releases.
///
/// A keeper numbers its releases with rising *serial numbers*. The list has that of this thread's latest release.
struct FlushAtThreadEnd(Vec<(Weak<Flush>, u64)>);

impl Drop for FlushAtThreadEnd {
    fn drop(&mut self) {
        for (flush, serial) in &self.0 {
            if let Some(flush) = flush.upgrade().filter(|flush| !flush.is_inherited()) {
                flush.wait_up_to(*serial);
            }
        }
    }
}

/// Tracks the background releases of one keeper until their first reply. Threads do not wait for any later retries.
#[derive(Debug)]
pub(crate) struct Flush {
    /// How long after its start a release is waited for.
    timeout: Duration,
    fork: forkguard::Guard,
    state: Mutex<FlushState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct FlushState {
    last_serial: u64,
    /// The pending releases by serial number, each with the time at which threads stop waiting for it.
    pending: BTreeMap<u64, Instant>,
    /// The number of waiting threads. If it is zero, the `Condvar` is not notified, which saves a system call.
    blocked_threads: usize,
    /// Set when the keeper was closed. No thread waits after that.
    has_given_up: bool,
}

impl Flush {
    pub(super) fn new(timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            timeout,
            fork: forkguard::new(),
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    /// Whether this process is a forked child of the one that created the keeper.
    ///
    /// A child must not flush, for two reasons. A fork does not copy the keeper's thread, so the releases would never
    /// finish. And if that thread had `state` locked during the fork, it stays locked forever in the child.
    pub(crate) fn is_inherited(&self) -> bool {
        self.fork.clone().detected_fork()
    }

    /// Registers a release. The caller drops the returned value when the release is answered.
    ///
    /// If the calling thread ends before that, it waits, at most until `timeout` after the release began.
    ///
    /// Returns `None` if a timeout of zero has turned flushing off, or in a forked child.
    pub(crate) fn begin(self: &Arc<Self>) -> Option<Unflushed> {
        self.begin_within(Duration::ZERO)
    }

    /// Like [`begin`](Self::begin), for a release that may start up to `delay` later. Threads wait that much longer.
    pub(crate) fn begin_within(self: &Arc<Self>, delay: Duration) -> Option<Unflushed> {
        if self.timeout.is_zero() || self.is_inherited() {
            return None;
        }

        let mut state = lock(&self.state);
        state.last_serial += 1;
        let serial = state.last_serial;
        state.pending.insert(serial, Instant::now() + delay + self.timeout);
        drop(state);

        self.wait_at_thread_end(serial);
        Some(Unflushed(Arc::clone(self), serial))
    }

    /// Makes the calling thread wait, when it ends, for the releases up to `serial`.
    fn wait_at_thread_end(self: &Arc<Self>, serial: u64) {
        // Windows runs thread-local destructors under a process-wide lock, the loader lock. Waiting for another thread
        // there could deadlock.
        if !cfg!(windows) {
            // This fails only in a thread that is already ending.
            let _ = OF_THREAD.try_with(|keepers| {
                let keepers = &mut keepers.borrow_mut().0;
                let this = Arc::downgrade(self);

                // Remove the keepers that are gone, and this keeper's older entry, which the new serial number covers.
                keepers.retain(|(other, _)| other.strong_count() > 0 && !other.ptr_eq(&this));
                keepers.push((this, serial));
            });
        }
    }

    /// Turns flushing off for good, and wakes the threads that are waiting.
    ///
    /// `Keeper::close` calls this. Its caller has already chosen how long to wait for the releases, and a flush would
    /// wait beyond that time.
    pub(crate) fn give_up(&self) {
        lock(&self.state).has_given_up = true;
        self.changed.notify_all();
    }

    /// Blocks until each release up to `serial` is answered or has timed out.
    ///
    /// It ignores later releases. A keeper under load always has some, so the wait might never end.
    fn wait_up_to(&self, serial: u64) {
        let mut state = lock_std(&self.state);
        let time_left = |(_, end): (&u64, &Instant)| end.checked_duration_since(Instant::now());
        state.blocked_threads += 1;
        while !state.has_given_up
            && let Some(left) = state.pending.range(..=serial).rev().find_map(time_left)
        {
            (state, _) = (self.changed.wait_timeout(state, left)).unwrap_or_else(PoisonError::into_inner);
        }
        state.blocked_threads -= 1;
    }
}

/// One pending release, with its serial number. Dropping it tells the waiting threads that the release is done.
#[derive(Debug)]
pub(crate) struct Unflushed(Arc<Flush>, u64);

impl Drop for Unflushed {
    fn drop(&mut self) {
        let Self(flush, serial) = self;
        let mut state = lock(&flush.state);
        state.pending.remove(serial);
        if state.blocked_threads > 0 {
            flush.changed.notify_all();
        }
    }
}

/// Makes the thread that drops the keeper's last clone wait for all releases so far.
///
/// This covers the releases of threads that are still running when the process exits. Their thread-local destructors
/// never run, so they do not flush themselves.
#[derive(Debug)]
pub(crate) struct FlushOnDrop(pub(crate) Arc<Flush>);

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        if self.0.is_inherited() {
            return;
        }

        let serial = lock(&self.0.state).last_serial;
        // Blocking here could stall a runtime, so the wait is deferred to the end of the thread where possible:
        //
        // - Inside a task, it is always deferred.
        // - In a runtime but outside a task, as in an async `main`, this may be the main thread. So the wait is
        //   deferred only on systems where that thread can flush at its end.
        // - Outside any runtime, the thread waits here.
        if tokio::task::try_id().is_some() || (MAIN_THREAD_FLUSHES && Handle::try_current().is_ok()) {
            self.0.wait_at_thread_end(serial);
        } else {
            self.0.wait_up_to(serial);
        }
    }
}
