//! Tracks who still uses a hold, so that the keeper does not release it under work that is still running.

use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::flush::{Flush, Unflushed};
use super::lock;
use super::meters::Label;
use crate::base::Locked;
use crate::base::task::notified_until;
use crate::base::token::Token;

/// The newest guard of a hold, and its views.
///
/// The views of a guard that has handed the hold off do not count. Their holder has released the lock.
#[derive(Debug)]
pub(crate) struct HoldUsers {
    state: Mutex<Users>,
    changed: Notify,
    fork: forkguard::Guard,
}

#[derive(Debug, Default)]
struct Users {
    /// The token of the newest guard. Each local hand-off changes it.
    token: Option<Token>,
    /// The label of the newest guard's caller.
    label: Label,
    has_guard: bool,
    views: usize,
    is_writing_mark: bool,
    wait: Wait,
    /// Makes the thread of the last user wait for the release, if it ends before that.
    unflushed: Option<Unflushed>,
}

/// How far a hold that winds down has got with waiting for its users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Wait {
    #[default]
    NotBegun,
    WithinMargin,
    /// The margin has passed, but the hold is kept for its users until its lease ends.
    Overdue,
    /// The release has begun.
    Over,
}

impl Users {
    const fn are_gone(&self) -> bool {
        !self.has_guard && self.views == 0
    }

    const fn is_awaited(&self) -> bool {
        matches!(self.wait, Wait::WithinMargin | Wait::Overdue)
    }
}

impl HoldUsers {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::default(),
            changed: Notify::new(),
            fork: forkguard::new(),
        }
    }

    /// Whether this process is a forked child, which inherits the memory, but not the lock.
    pub(super) fn are_inherited(&self) -> bool {
        // The detector reports a fork only once, so each check uses a copy.
        self.fork.clone().detected_fork()
    }

    /// The state, for what a guard or a view does. `None` in a forked child, where it may stay locked for ever.
    fn of_this_process(&self) -> Option<Locked<'_, Users>> {
        (!self.are_inherited()).then(|| lock(&self.state))
    }

    pub(super) fn add_guard(&self, token: Token, label: Label) {
        let mut users = lock(&self.state);
        (users.token, users.label) = (Some(token), label);
        (users.has_guard, users.views) = (true, 0);
    }

    /// The label under which the events of the hold are counted now.
    pub(super) fn label(&self) -> Label {
        self.of_this_process()?.label
    }

    pub(super) fn remove_guard(&self, flush: &Arc<Flush>) {
        self.remove(flush, |users| users.has_guard = false);
    }

    pub(crate) fn add_view(&self, token: Token) {
        if let Some(mut users) = self.of_this_process().filter(|users| users.token == Some(token)) {
            users.views += 1;
        }
    }

    pub(crate) fn remove_view(&self, token: Token, flush: &Arc<Flush>) {
        self.remove(flush, |users| users.views -= usize::from(users.token == Some(token)));
    }

    fn remove(&self, flush: &Arc<Flush>, change: impl FnOnce(&mut Users)) {
        let Some(mut users) = self.of_this_process() else {
            return;
        };
        change(&mut users);
        if users.views == 0 && users.is_awaited() {
            if !users.has_guard {
                users.unflushed = flush.begin();
            }
            drop(users);
            self.changed.notify_waiters();
        }
    }

    /// Whether the guard with this token has handed the hold off to another local caller.
    pub(crate) fn has_handed_off(&self, token: Token) -> bool {
        self.of_this_process().is_some_and(|users| users.token != Some(token))
    }

    pub(super) fn has_views(&self) -> bool {
        self.of_this_process().is_some_and(|users| users.views > 0)
    }

    pub(super) fn are_gone(&self) -> bool {
        lock(&self.state).are_gone()
    }

    /// Waits until no guard or view is left. Call [`begin_wait`](Self::begin_wait) first.
    pub(super) async fn gone(&self) {
        notified_until(&self.changed, || self.are_gone()).await;
    }

    pub(super) fn begin_mark_write(&self) {
        lock(&self.state).is_writing_mark = true;
    }

    pub(super) fn end_mark_write(&self) {
        lock(&self.state).is_writing_mark = false;
        self.changed.notify_waiters();
    }

    /// Waits while a job that has succeeded under the hold is writing its mark.
    pub(super) async fn mark_write_ended(&self) {
        notified_until(&self.changed, || !lock(&self.state).is_writing_mark).await;
    }

    pub(super) fn wait(&self) -> Wait {
        lock(&self.state).wait
    }

    /// Announces the wait for the users. Returns true the first time.
    pub(super) fn begin_wait(&self) -> bool {
        let mut users = lock(&self.state);
        let is_first = users.wait == Wait::NotBegun;
        if is_first {
            users.wait = Wait::WithinMargin;
        }
        is_first
    }

    pub(super) fn mark_overdue(&self) {
        lock(&self.state).wait = Wait::Overdue;
    }

    /// Ends the wait. The caller keeps the result until the release is answered.
    pub(super) fn end_wait(&self) -> Option<Unflushed> {
        let mut users = lock(&self.state);
        users.wait = Wait::Over;
        let unflushed = users.unflushed.take();
        drop(users);

        self.changed.notify_waiters();
        unflushed
    }

    /// Waits until the release of a hold that winds down has begun.
    pub(crate) async fn wait_ended(&self) {
        notified_until(&self.changed, || !lock(&self.state).is_awaited()).await;
    }

    /// Like [`wait_ended`](Self::wait_ended), but also returns if only the guard is left.
    pub(super) async fn views_gone(&self) {
        let are_gone = |users: &Users| users.views == 0 || !users.is_awaited();
        notified_until(&self.changed, || are_gone(&lock(&self.state))).await;
    }
}
