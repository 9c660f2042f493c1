//! The time for which one hold may be handed off locally.
//!
//! The hand-off budget exists for the sake of other processes. If none waits, a release and a new acquire only leave
//! the lock idle for two round trips. So the holder's process checks for waiters shortly before the budget ends, while
//! a caller is using the lock. If there are none, the budget starts again.

use std::time::Duration;

use crate::base::clock::Moment;
use crate::service::hold::Hold;

/// How long after a grant its budget can still restart.
///
/// The lock must become free regularly, because the server cannot detect all waiters, such as Redisson's spin lock.
const RESTART_WINDOW: Duration = Duration::from_millis(20);

/// The local hand-offs of the shared hold.
#[derive(Debug)]
pub(super) struct HandoffRun {
    budget_since: Moment,
    restarts_until: Moment,
    last_handoff: Moment,
    /// False while a check for waiters is in flight, and for good once it has found some or has failed.
    may_check: bool,
}

impl HandoffRun {
    pub(super) fn new(since: Moment, may_check: bool) -> Self {
        Self {
            budget_since: since,
            restarts_until: since.plus(RESTART_WINDOW),
            last_handoff: since,
            may_check,
        }
    }

    /// Starts the run of a hold whose grant arrived at `now`.
    pub(super) fn of(hold: &Hold, expects_waiters: bool, now: Moment) -> Self {
        if !hold.is_renewed() {
            // The key outlives a fixed lease by one budget, counted from the request.
            return Self::new(hold.grant.since, false);
        }
        // Counting from the arrival keeps a slow network from using the budget up. In the plain layout, other libraries
        // wait by polling, which the server cannot detect.
        Self::new(now, !expects_waiters && !hold.target().spec.is_silent())
    }

    pub(super) fn is_within(&self, budget: Duration, now: Moment) -> bool {
        now.since(self.budget_since) <= budget
    }

    /// Records a local hand-off, and returns whether to check for waiters now.
    ///
    /// Timers are too coarse for this. The check is due if the next hand-off, at the current pace, would leave less
    /// than a quarter of the budget for the reply.
    pub(super) fn handed_off(&mut self, budget: Duration, now: Moment) -> bool {
        let next = now.plus(now.since(std::mem::replace(&mut self.last_handoff, now)));
        let is_due = self.may_check
            && self.budget_since.plus(budget) < self.restarts_until
            && !self.is_within(budget * 3 / 4, next);
        self.may_check &= !is_due;
        is_due
    }

    /// Starts the budget again, after a check has found no waiters.
    ///
    /// It counts from the request, because a forced unlock or a new waiter may have come before a slow reply arrives.
    pub(super) fn restart(&mut self, sent: Moment) {
        self.budget_since = sent.min(self.restarts_until);
        self.may_check = true;
    }
}
