//! Empties the wait queues of a keeper that closes, and waits for queues to empty.

use std::sync::Arc;
use std::time::Duration;

use super::WaitQueue;
use super::state::{QueueState, ReleaseOutcome};
use crate::error::LossReason;
use crate::service::{Core, lock};

/// Attempts do not signal their end, which keeps them cheap. So closing polls for it.
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl WaitQueue {
    /// Whether the last waiter has left, while the server may still have its queue entry or a grant for it.
    fn is_withdrawing(&self) -> bool {
        let state = lock(&self.state);
        !state.has_waiters() && (state.is_attempting() || state.is_releasing())
    }

    /// Waits for up to `limit` until the server has nothing of a waiter that has left.
    pub(crate) async fn withdrawn(&self, limit: Duration) {
        let end = self.core.clock_now().plus(limit);
        while self.is_withdrawing() && self.core.clock_now() < end {
            self.core.executor.sleep(SETTLE_POLL_INTERVAL).await;
        }
    }

    /// Delays the exit of the process after a waiter has left. In a session, its entry would block the queue.
    pub(super) fn flush_withdrawal(self: &Arc<Self>) {
        if self.is_withdrawing()
            && let Some(unflushed) = self.core.flush.begin()
        {
            let queue = Arc::clone(self);
            self.core.executor.spawn(async move {
                queue.withdrawn(queue.core.flush.limit).await;
                drop(unflushed);
            });
        }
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
