//! Wake-up records, with which a dead process costs the queue only one grace.
//!
//! A dead process with many waiters would otherwise delay the queue by one grace for each of them. So a step that
//! expects a request from a process writes a *wake-up record* for it. This is a key, which the process's next poll or
//! release deletes. It is written in two cases:
//!
//! - The step has woken one of the process's waiters. The key then holds a *reply deadline*: the server time by which
//!   the process must send a request. If the process misses it, each of its waiters is removed as soon as it becomes
//!   the head.
//! - The step has handed the lock off from another process to one of this process's waiters. The key is then empty.
//!
//! In both cases, the process gets no further hand-off while the key exists.

use super::FairQueue;
use super::waiter::process_of;

/// The TTL of a wake-up record.
pub(super) const WOKEN_TTL: u64 = 10 * 60 * 1000;

impl FairQueue<'_, '_> {
    /// The key of the wake-up record of a waiter's process, or `None` for a Redisson waiter.
    pub(crate) fn woken_key(&self, waiter: &str) -> Option<String> {
        Some(format!("{}:woken:{}", self.target.queue_key(), process_of(waiter)?))
    }

    /// Sets the reply deadline of a waiter's process to `grace` from now. An earlier deadline is kept.
    pub(super) fn expect_reply(&mut self, waiter: &str, grace: i64) {
        if let Some(key) = self.woken_key(waiter)
            && self.store.number(&key).is_none()
        {
            self.store.put_text(&key, &(self.now + grace).to_string(), WOKEN_TTL);
        }
    }

    pub(super) fn has_missed_reply_deadline(&mut self, waiter: &str) -> bool {
        let Some(key) = self.woken_key(waiter) else {
            return false;
        };
        self.store.number(&key).is_some_and(|deadline| deadline <= self.now)
    }

    /// Denies a waiter's process further hand-offs until it sends a request.
    pub(crate) fn suspend_handoffs(&mut self, waiter: &str) {
        if let Some(key) = self.woken_key(waiter) {
            self.store.put_text(&key, "", WOKEN_TTL);
        }
    }

    /// Deletes the wake-up record of the caller's process, whose request shows that it is alive.
    pub(crate) fn note_alive(&mut self, owner: &str) {
        if let Some(key) = self.woken_key(owner) {
            self.store.remove(&key);
        }
    }
}
