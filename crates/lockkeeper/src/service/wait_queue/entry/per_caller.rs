//! One queue entry for each caller of a fair mutex, with a channel and a dispatcher of its own.
//!
//! Only the earliest of the local waiters polls (`poll_order.rs`). So the outcome of its attempts also concerns the
//! others.

use std::sync::Arc;
use std::time::Duration;

use super::EntryMode;
use crate::base::clock::Moment;
use crate::engine::{Audience, Channel, Notice, Seen};
use crate::service::attempt::{AttemptOutcome, Grant, Request};
use crate::service::lock;
use crate::service::wait_queue::WaitQueue;
use crate::service::wait_queue::poll_order::PollPosition;
use crate::service::wait_queue::state::QueueState;

/// Whether a release may grant a fair mutex to this caller directly. One that polls would not get the notice.
pub(super) fn accepts_handoff(queue: &WaitQueue, request: &Request) -> bool {
    queue.target.queues_each_caller() && request.polling.is_none() && queue.shared().poll_order.allows_handoff()
}

pub(super) struct PerCaller {
    queue: Arc<WaitQueue>,
    position: Option<PollPosition>,
    /// Whether the notice of a remote hand-off has arrived, even one whose grant needed a confirming request.
    was_handed_off: bool,
}

impl PerCaller {
    pub(super) fn of(queue: &Arc<WaitQueue>) -> Self {
        Self {
            queue: Arc::clone(queue),
            position: None,
            was_handed_off: false,
        }
    }
}

impl EntryMode for PerCaller {
    fn take_handoff(&mut self, releases: Option<&Channel>, now: Moment) -> Option<Grant> {
        let channel = self.position.as_ref().and(releases)?;
        while let Some(notice) = channel.next_notice() {
            // If replicas must confirm, a hand-off arrives as a call to retry at once.
            self.was_handed_off |= matches!(notice, Notice::Granted(..) | Notice::RetryAfter(Duration::ZERO));
            if let Some(grant) = self.queue.update(|state| state.apply_notice(notice, now)) {
                return Some(grant);
            }
        }
        None
    }

    fn will_subscribe(&mut self) {
        if !self.queue.target.is_in_session() {
            let enqueued = lock(&self.queue.state).entry_confirmed_at();
            self.position = enqueued.map(|time| PollPosition::new(&self.queue, time));
        }
    }

    /// A waiter normally retries after subscribing, because it may have missed a signal. On Redis, one behind another
    /// local waiter cannot have missed its turn. On a store with sessions, it may have missed the loss of its entry.
    fn subscribed(&self, state: &mut QueueState, releases: &Channel) {
        if !self.queue.target.is_in_session() && releases.messages() == 0 {
            self.paused(state, releases.seen(Audience::Queue));
        }
    }

    fn attempt_ended(&mut self, outcome: &AttemptOutcome, releases: Option<&Channel>) {
        let was_woken = self.was_handed_off || releases.is_some_and(|channel| channel.messages() > 0);
        match (outcome, &mut self.position) {
            (AttemptOutcome::Failed(_), Some(position)) => position.report_failure(),
            // The server may have lost its queue, and then it will not wake the next waiter either.
            (AttemptOutcome::Granted(_), Some(position)) if !was_woken => position.next_poll = Duration::ZERO,
            (AttemptOutcome::Busy(busy), position) if self.queue.target.is_in_session() => {
                PollPosition::follow_entry(position, &self.queue, busy.position);
            }
            _ => {}
        }
    }

    fn paused(&self, state: &mut QueueState, seen: Seen) {
        // The first waiter may leave right after this check, and then resumes this waiter's polling. That cannot come
        // before the suspension, because it needs the lock on `state`.
        if self.position.as_ref().is_some_and(|own| !own.is_first()) {
            state.suspend_polling(seen);
        }
    }

    fn granted(&mut self) {
        self.position = None;
    }
}
