//! Empties the wait queues of a keeper that closes, and waits for queues to empty.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::WaitQueue;
use super::state::{QueueState, ReleaseOutcome};
use crate::error::LossReason;
use crate::service::flush::Unflushed;
use crate::service::{Core, lock};

/// Attempts do not signal their end, which keeps them cheap. So closing polls for it.
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Whether the last waiter has left, while the server may still have its queue entry or a grant for it.
fn is_withdrawing(state: &QueueState) -> bool {
    !state.has_waiters() && (state.is_attempting() || state.is_releasing())
}

/// Delays the exit of the process while a queue withdraws. In a session, its entry would block other processes.
///
/// It changes only while the queue's state is locked.
#[derive(Debug, Default)]
pub(super) struct WithdrawalFlush {
    /// Lets all other events skip the mutex.
    is_pending: AtomicBool,
    unflushed: Mutex<Option<Unflushed>>,
}

impl WithdrawalFlush {
    pub(super) fn begin(&self, state: &QueueState, core: &Core) {
        if is_withdrawing(state) {
            *lock(&self.unflushed) = core.flush.begin();
            self.is_pending.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn end_if_withdrawn(&self, state: &QueueState) {
        if self.is_pending.load(Ordering::Relaxed) && !is_withdrawing(state) {
            *lock(&self.unflushed) = None;
            self.is_pending.store(false, Ordering::Relaxed);
        }
    }
}

impl WaitQueue {
    /// Waits until the server has nothing of a waiter that has left, or of a guard that was dropped.
    pub(crate) async fn withdrawn(&self) {
        while is_withdrawing(&lock(&self.state)) {
            self.core.executor.sleep(SETTLE_POLL_INTERVAL).await;
        }
        self.core.releases_settled(&self.target).await;
    }
}

/// A queue that had holds, or requests in flight, when its keeper closed.
#[derive(Clone)]
pub(crate) struct ClosingQueue {
    queue: Arc<WaitQueue>,
    /// Whether a release was in flight at some time since.
    has_released: bool,
}

impl ClosingQueue {
    /// Fails all waiters of a keeper, and starts to release all its holds.
    pub(crate) fn close_all(core: &Core) -> Vec<Self> {
        let queues = core.queues.all();
        // The waiters go first, so that no released lock is handed to one of them.
        queues.iter().for_each(|queue| queue.update(QueueState::dismiss));
        let mut closing: Vec<_> = queues
            .into_iter()
            .map(|queue| Self {
                queue,
                has_released: false,
            })
            .collect();
        closing.retain_mut(Self::release_holds);
        closing
    }

    pub(crate) fn name(&self) -> &str {
        self.queue.target.name.as_str()
    }

    /// Waits until no request is in flight. If an attempt is granted meanwhile, releases that hold too.
    pub(crate) async fn settle(&mut self) {
        while self.release_holds() {
            self.queue.core.executor.sleep(SETTLE_POLL_INTERVAL).await;
        }
    }

    /// What closing has achieved so far.
    pub(crate) fn outcome(&self) -> ReleaseOutcome {
        let state = lock(&self.queue.state);
        match state.last_release {
            _ if state.is_attempting() || state.is_releasing() => ReleaseOutcome::Unconfirmed,
            Some(ReleaseOutcome::Unconfirmed) => ReleaseOutcome::Unconfirmed,
            _ if !self.has_released => ReleaseOutcome::NothingHeld,
            last => last.unwrap_or(ReleaseOutcome::Freed),
        }
    }

    /// Marks the holds as lost and releases them in the background. Returns whether any request is in flight.
    fn release_holds(&mut self) -> bool {
        let queue = &self.queue;
        let now = queue.core.clock_now();
        let (holds, is_attempting, is_releasing) =
            queue.update(|state| (state.take_holds(now), state.is_attempting(), state.is_releasing()));
        for hold in &holds {
            hold.lose(LossReason::KeeperClosed);
            queue.core.renewal.remove(hold);
            queue.release_in_background(hold);
        }
        self.has_released |= is_releasing;
        is_attempting || is_releasing
    }
}
