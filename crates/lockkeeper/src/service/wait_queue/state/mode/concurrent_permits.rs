//! The mode of a semaphore, which many local callers can hold at once.
//!
//! With one attempt for each round trip, a semaphore with many permits would stay mostly unused. So the dispatcher also
//! makes attempts for some *followers*, the waiters behind the head. It makes as many as are likely to be granted.

use std::sync::Arc;

use super::{LocalMode, MAX_CONCURRENT_ATTEMPTS, QueueView, Route};
use crate::base::clock::Moment;
use crate::service::Settings;
use crate::service::attempt::Request;
use crate::service::hold::Hold;
use crate::service::retry::FailureStreak;
use crate::service::wait_queue::state::dispatching::{AttemptPlan, DispatcherState};
use crate::service::wait_queue::waiter::LocalWaiter;

#[derive(Debug, Default)]
pub(super) struct ConcurrentPermits {
    /// While all attempts are granted, this doubles their number in each round.
    grants_in_a_row: usize,
    /// The holds that this process has released since the last attempt.
    freed: usize,
}

impl LocalMode for ConcurrentPermits {
    fn admit(&mut self, queue: &QueueView<'_>, request: &Request, _now: Moment) -> Route {
        queue.route_for_permits(request)
    }

    fn plan_attempt(&mut self, queue: &QueueView<'_>, _settings: &Settings) -> AttemptPlan {
        let waiters = queue.waiters;
        let likely = std::mem::take(&mut self.freed).max(self.grants_in_a_row);
        let behind = waiters.iter().take(likely.min(MAX_CONCURRENT_ATTEMPTS)).skip(1);
        let followers = behind.take_while(|waiter| waiter.waits_like(&waiters[0]));
        AttemptPlan {
            followers: followers.cloned().collect(),
            ..AttemptPlan::SINGLE
        }
    }

    fn granted(&mut self, _hold: &Hold, _now: Moment) {
        self.grants_in_a_row = self.grants_in_a_row.saturating_add(1);
    }

    fn found_busy(&mut self) {
        self.grants_in_a_row = 0;
    }

    fn failed(&mut self, _waiter: &Arc<LocalWaiter>, _failures: &FailureStreak) {
        self.grants_in_a_row = 0;
    }

    fn freed(&mut self, _receivers: u64, dispatcher: &mut DispatcherState, _settings: &Settings, _now: Moment) {
        if !dispatcher.is_running {
            return;
        }

        self.freed = self.freed.saturating_add(1);
        // This process has freed permits itself, so its waiters need not wait for a signal that may come much later.
        if self.freed > 1 {
            dispatcher.pause.take_if(|pause| pause.seen.is_some());
        }
    }

    fn dispatcher_stopped(&mut self, _queue: &QueueView<'_>) {
        *self = Self::default();
    }
}
