//! Tracks who still uses a hold, so that a lost hold is not released under work that is still stopping.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use tokio::sync::Notify;

use crate::base::task::notified_until;
use crate::base::token::Token;

/// The guards and views of one hold.
#[derive(Debug, Default)]
pub(crate) struct HoldUsers {
    count: AtomicUsize,
    /// The token of the newest guard. Each local hand-off changes it.
    latest_token: AtomicU64,
    is_writing_mark: AtomicBool,
    /// Whether a release waits for the users. Until then, a user that leaves has no task to wake.
    are_awaited: AtomicBool,
    changed: Notify,
}

impl HoldUsers {
    pub(super) fn add_guard(&self, token: Token) {
        self.latest_token.store(token.get(), Ordering::Release);
        self.add_view();
    }

    pub(crate) fn add_view(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    /// Removes a guard or a view.
    pub(crate) fn remove(&self) {
        if self.count.fetch_sub(1, Ordering::SeqCst) == 1 && self.are_awaited() {
            self.changed.notify_waiters();
        }
    }

    /// Whether the guard with this token has handed the hold off to another local caller.
    pub(crate) fn has_handed_off(&self, token: Token) -> bool {
        self.latest_token.load(Ordering::Acquire) != token.get()
    }

    pub(super) fn begin_mark_write(&self) {
        self.is_writing_mark.store(true, Ordering::SeqCst);
    }

    pub(super) fn end_mark_write(&self) {
        self.is_writing_mark.store(false, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Announces the wait for the users. Returns true the first time.
    pub(super) fn begin_wait(&self) -> bool {
        !self.are_awaited.swap(true, Ordering::SeqCst)
    }

    pub(super) fn are_awaited(&self) -> bool {
        self.are_awaited.load(Ordering::SeqCst)
    }

    pub(super) fn are_gone(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Waits until no guard or view is left. Call [`begin_wait`](Self::begin_wait) first.
    pub(super) async fn gone(&self) {
        notified_until(&self.changed, || self.are_gone()).await;
    }

    /// Waits while a job that has succeeded under the hold is writing its mark.
    pub(super) async fn mark_write_ended(&self) {
        notified_until(&self.changed, || !self.is_writing_mark.load(Ordering::SeqCst)).await;
    }
}
