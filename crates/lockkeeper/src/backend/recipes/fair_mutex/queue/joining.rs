//! How a waiter joins the queue, and how its polls keep it there.

use super::waiter::WaiterKind;
use super::{FRONT_GRACE, FairQueue};
use crate::backend::recipes::store::Value;

/// The maximum length of the queue. Further callers wait without an entry.
pub(super) const MAX_QUEUE_LEN: usize = 10_000;

struct LastWaiter {
    owner: String,
    timeout: i64,
    kind: WaiterKind,
}

impl FairQueue<'_, '_> {
    /// Appends a waiter. If it is in the queue already, the request is a poll.
    ///
    /// `lock_left` is the time until the current hold expires. The waiter gets at least one `grace` beyond that.
    pub(crate) fn enqueue(&mut self, owner: &str, grace: i64, lock_left: i64) {
        if self.contains(owner) {
            self.extend(owner, lock_left + grace);
            self.extend_tail_behind(owner);
        } else if self.len() < MAX_QUEUE_LEN {
            self.append(owner, grace, lock_left);
        }
    }

    fn contains(&mut self, owner: &str) -> bool {
        let has_timeout = self.timeout(owner).is_some();
        let timeout_count = self.store.count_members(&self.timeouts);
        let Some(waiters) = self.store.list(self.waiters) else {
            return false;
        };

        // Normally a waiter is in the list exactly if it has a timeout, which saves a search. If the two keys differ in
        // length, one was evicted or deleted, and the list decides.
        if waiters.len() == timeout_count {
            has_timeout
        } else {
            waiters.iter().take(MAX_QUEUE_LEN).any(|waiter| waiter == owner)
        }
    }

    /// Extends the timeout of the last waiter, if that is another Lockkeeper waiter than `poller`.
    ///
    /// A Redisson waiter that joins the queue takes that timeout as the time for its next attempt. If the time had
    /// passed, it would wait for a signal without any timer.
    fn extend_tail_behind(&mut self, poller: &str) {
        if let Some(tail) = self.tail()
            && tail.kind == WaiterKind::Lockkeeper
            && tail.owner != poller
        {
            self.extend(&tail.owner, FRONT_GRACE);
        }
    }

    /// Appends a waiter. As in Redisson, its timeout is no earlier than that of the waiter before it, and neither key
    /// gets an expiry.
    fn append(&mut self, owner: &str, grace: i64, lock_left: i64) {
        let earliest = match self.tail() {
            None => 0,
            Some(tail) => {
                let gap = match tail.kind {
                    // Redisson computes it this way.
                    WaiterKind::Redisson => grace,
                    // Without a gap, the timeouts do not grow with the length of the queue.
                    WaiterKind::Lockkeeper => 0,
                };
                tail.timeout - self.now + gap
            }
        };

        match self.store.list(self.waiters) {
            Some(waiters) => waiters.push_back(owner.into()),
            None => self.store.update(self.waiters, Value::List([owner.into()].into())),
        }
        self.extend(owner, earliest.max(lock_left + grace));
    }

    fn tail(&mut self) -> Option<LastWaiter> {
        let owner = self.store.list(self.waiters)?.back()?.clone();
        Some(LastWaiter {
            timeout: self.timeout(&owner)?,
            kind: WaiterKind::of(&owner),
            owner,
        })
    }
}
