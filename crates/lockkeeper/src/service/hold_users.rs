//! Tracks who still uses a hold, so that the keeper does not release it under work that is still running.

use std::fmt;
use std::sync::Mutex;

use tokio::sync::Notify;

use super::lock;
use super::meters::Label;
use crate::base::Locked;
use crate::base::task::notified_until;
use crate::base::token::Token;

/// The newest guard of a hold, and its viewers.
///
/// The viewers of a guard that has handed the hold off do not count. Their holder has released the lock.
pub(crate) struct HoldUsers {
    state: Mutex<Users>,
    changed: Notify,
    fork: forkguard::Guard,
}

/// What can read a hold without being its guard. A later variant is a stronger sign that work is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Viewer {
    /// A pending `lost` future.
    #[default]
    Watcher,
    View,
}

#[derive(Default)]
struct Users {
    /// The token of the newest guard. Each local hand-off changes it.
    token: Option<Token>,
    /// The label of the newest guard's caller.
    label: Label,
    has_guard: bool,
    views: usize,
    watchers: usize,
    /// The tasks that record the success of a job, or return its try.
    mark_writes: usize,
    wait: Wait,
    /// The weakest viewer for which a hold that winds down is kept.
    awaited: Viewer,
    /// Starts the release. The last user calls it, so that its next call finds the release in flight.
    release: Option<Box<dyn FnOnce() + Send>>,
}

/// How far a hold that winds down has got with waiting for its users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    #[default]
    NotBegun,
    WithinMargin,
    /// The margin has passed, but the hold is kept for its users.
    Overdue,
    /// The rest of its lease has passed too, so `close` and `resign` wait no longer.
    Outlasted,
    /// The release has begun.
    Over,
}

impl Users {
    const fn strongest_viewer(&self) -> Option<Viewer> {
        match (self.views, self.watchers) {
            (0, 0) => None,
            (0, _) => Some(Viewer::Watcher),
            _ => Some(Viewer::View),
        }
    }

    fn has_awaited_viewer(&self) -> bool {
        self.strongest_viewer() >= Some(self.awaited)
    }

    fn are_gone(&self) -> bool {
        !self.has_guard && !self.has_awaited_viewer()
    }

    const fn count_of(&mut self, viewer: Viewer) -> &mut usize {
        match viewer {
            Viewer::Watcher => &mut self.watchers,
            Viewer::View => &mut self.views,
        }
    }

    const fn keeps_callers_waiting(&self) -> bool {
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
        (users.has_guard, users.views, users.watchers) = (true, 0, 0);
    }

    /// The label under which the events of the hold are counted now.
    pub(super) fn label(&self) -> Label {
        self.of_this_process()?.label
    }

    /// Returns the strongest viewer that is left.
    pub(super) fn remove_guard(&self) -> Option<Viewer> {
        let mut users = self.of_this_process()?;
        users.has_guard = false;
        let left = users.strongest_viewer();
        self.note_departure(users);
        left
    }

    pub(crate) fn add_viewer(&self, token: Token, viewer: Viewer) {
        if let Some(mut users) = self.of_this_process().filter(|users| users.token == Some(token)) {
            *users.count_of(viewer) += 1;
        }
    }

    pub(crate) fn remove_viewer(&self, token: Token, viewer: Viewer) {
        if let Some(mut users) = self.of_this_process().filter(|users| users.token == Some(token)) {
            *users.count_of(viewer) -= 1;
            self.note_departure(users);
        }
    }

    fn note_departure(&self, users: Locked<'_, Users>) {
        if users.wait == Wait::NotBegun {
            return;
        }

        let are_gone = users.are_gone();
        drop(users);
        if !(are_gone && self.release()) {
            self.changed.notify_waiters();
        }
    }

    /// Whether the guard with this token has handed the hold off to another local caller.
    pub(crate) fn has_handed_off(&self, token: Token) -> bool {
        self.of_this_process().is_some_and(|users| users.token != Some(token))
    }

    pub(super) fn begin_mark_write(&self) {
        lock(&self.state).mark_writes += 1;
    }

    pub(super) fn end_mark_write(&self) {
        lock(&self.state).mark_writes -= 1;
        self.changed.notify_waiters();
    }

    /// Waits while a job is recording how its try under the hold has ended.
    pub(super) async fn mark_write_ended(&self) {
        notified_until(&self.changed, || lock(&self.state).mark_writes == 0).await;
    }

    pub(super) fn wait(&self) -> Wait {
        lock(&self.state).wait
    }

    /// Has `release` called when the guard and all viewers from `awaited` on are gone.
    ///
    /// Returns whether that has yet to happen. Only the first call has an effect, and later ones return false.
    pub(super) fn begin_wait(&self, awaited: Viewer, release: Box<dyn FnOnce() + Send>) -> bool {
        let mut users = lock(&self.state);
        if users.wait != Wait::NotBegun {
            drop(users);
            return false;
        }

        (users.wait, users.awaited, users.release) = (Wait::WithinMargin, awaited, Some(release));
        let are_gone = users.are_gone();
        self.note_departure(users);
        !are_gone
    }

    pub(super) fn advance_wait(&self, wait: Wait) {
        let mut users = lock(&self.state);
        users.wait = users.wait.max(wait);
        drop(users);
        self.changed.notify_waiters();
    }

    /// Starts the release of a hold that winds down, whoever still uses it. Returns false if that has been done.
    pub(super) fn release(&self) -> bool {
        let Some(release) = lock(&self.state).release.take() else {
            return false;
        };
        release();
        self.advance_wait(Wait::Over);
        true
    }

    /// Whether the hold is kept for a guard or a viewer that has outlasted its margin.
    pub(super) fn are_overdue(&self) -> bool {
        let users = lock(&self.state);
        matches!(users.wait, Wait::Overdue | Wait::Outlasted) && !users.are_gone()
    }

    /// Waits until the release of a hold that winds down has begun.
    pub(super) async fn wait_ended(&self) {
        notified_until(&self.changed, || matches!(self.wait(), Wait::NotBegun | Wait::Over)).await;
    }

    /// Like [`wait_ended`](Self::wait_ended), but also waits for the views that have outlasted the hold.
    pub(crate) async fn released_without_views(&self) {
        let is_over = |users: &Users| users.wait == Wait::NotBegun || (users.wait == Wait::Over && users.views == 0);
        notified_until(&self.changed, || is_over(&lock(&self.state))).await;
    }

    /// Like [`wait_ended`](Self::wait_ended), but at most for the rest of the lease.
    pub(super) async fn wait_ended_or_outlasted(&self) {
        notified_until(&self.changed, || !lock(&self.state).keeps_callers_waiting()).await;
    }

    /// Like [`wait_ended_or_outlasted`](Self::wait_ended_or_outlasted), but also returns if only the guard is left.
    pub(super) async fn views_gone(&self) {
        let are_gone = |users: &Users| !users.has_awaited_viewer() || !users.keeps_callers_waiting();
        notified_until(&self.changed, || are_gone(&lock(&self.state))).await;
    }
}

impl fmt::Debug for HoldUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HoldUsers").finish_non_exhaustive()
    }
}
