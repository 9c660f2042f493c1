//! Keeps a process alive until the releases that it has left to the keeper's thread are answered.
//!
//! That thread dies with the process. Waiting when the keeper is dropped would not be enough, because a guard may
//! outlive its keeper, and a static keeper is never dropped. It would also stall a runtime that goes on. So a thread
//! that starts a release waits for it when that thread ends. The process in turn waits for the destructors of its main
//! thread, and a tokio runtime waits for its workers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use crate::base::lock;

/// Whether the main thread's thread-local values are dropped while the other threads still run.
const MAIN_THREAD_FLUSHES: bool = cfg!(any(all(target_os = "linux", target_env = "gnu"), target_os = "macos"));

thread_local! {
    static OF_THREAD: RefCell<FlushAtThreadEnd> = const { RefCell::new(FlushAtThreadEnd(Vec::new())) };
}

/// The keepers for which a thread has started releases, each with the serial number of the latest.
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

/// The background releases of one keeper that await their first reply.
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
    /// The end of each release's time limit, by serial number.
    pending: BTreeMap<u64, Instant>,
    /// Notifying a `Condvar` is a system call even if no thread waits.
    blocked_threads: usize,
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

    /// Whether this is a forked child. It lacks the keeper's thread, which may have left the state locked.
    pub(crate) fn is_inherited(&self) -> bool {
        self.fork.clone().detected_fork()
    }

    /// Makes the end of this thread wait until the returned value is dropped. Returns `None` if flushing is off.
    pub(crate) fn begin(self: &Arc<Self>) -> Option<Unflushed> {
        self.begin_within(Duration::ZERO)
    }

    /// Like [`begin`](Self::begin), for a release that starts after up to `delay`.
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

    fn wait_at_thread_end(self: &Arc<Self>, serial: u64) {
        // Windows runs these destructors under its loader lock, where a thread must not wait for another.
        if !cfg!(windows) {
            // This fails only in a thread that is already ending.
            let _ = OF_THREAD.try_with(|keepers| {
                let (keepers, this) = (&mut keepers.borrow_mut().0, Arc::downgrade(self));
                keepers.retain(|(other, _)| other.strong_count() > 0 && !other.ptr_eq(&this));
                keepers.push((this, serial));
            });
        }
    }

    /// Stops waiting for releases, also for later ones.
    pub(crate) fn give_up(&self) {
        lock(&self.state).has_given_up = true;
        self.changed.notify_all();
    }

    /// Ignores later releases, because a busy keeper always has some.
    fn wait_up_to(&self, serial: u64) {
        let mut state = lock(&self.state);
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

/// One pending release, with its serial number.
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

/// Makes the thread that drops the keeper's last clone wait. That covers the releases of threads that never end.
#[derive(Debug)]
pub(crate) struct FlushOnDrop(pub(crate) Arc<Flush>);

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        if self.0.is_inherited() {
            return;
        }
        let serial = lock(&self.0.state).last_serial;
        if tokio::task::try_id().is_some() || (MAIN_THREAD_FLUSHES && Handle::try_current().is_ok()) {
            self.0.wait_at_thread_end(serial);
        } else {
            self.0.wait_up_to(serial);
        }
    }
}
