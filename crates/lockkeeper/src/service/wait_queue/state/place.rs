//! Decides whether the process's place in the server's queue passes to the next local waiter.
//!
//! The place is a ticket or a queue entry. If the head of the wait queue gives up, the next waiter normally inherits
//! it, so that the process does not start at the end again.

use std::time::Duration;

use super::QueueState;
use crate::base::clock::Moment;
use crate::engine::{Target, WRITER};
use crate::service::wait_queue::waiter::LocalWaiter;

/// For what and when the process has taken its place.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    permits: u32,
    taken: Moment,
    /// Whether a caller has spent its whole wait in this place, and has given up.
    has_outlasted_a_wait: bool,
}

impl Place {
    pub(super) const fn taken_for(waiter: &LocalWaiter, taken: Moment) -> Self {
        Self {
            permits: waiter.request.spec.permits,
            taken,
            has_outlasted_a_wait: false,
        }
    }

    pub(super) fn head_gave_up(&mut self, head: &LocalWaiter) {
        self.has_outlasted_a_wait |= head.since >= self.taken;
    }

    /// Whether `waiter` may use this place. There are two conditions:
    ///
    /// - It wants the same number of permits, which the server has stored with the place.
    /// - If the place blocks others and has outlasted a wait, the waiter was already waiting when it was taken. A
    ///   series of calls could otherwise keep it forever, although each of them times out. If it closed any sooner,
    ///   each caller might get a new place for only the rest of its wait, and none would succeed.
    fn passes_to(self, waiter: &LocalWaiter, target: &Target) -> bool {
        // A writer blocks new readers, and a call for several permits blocks those for fewer.
        let blocks_others = target.spec == &WRITER || self.permits > 1;
        let is_closed = blocks_others && self.has_outlasted_a_wait;

        waiter.request.spec.permits == self.permits && (!is_closed || waiter.since <= self.taken)
    }
}

/// The place from which the head makes its next attempt.
#[derive(Clone, Copy, Debug)]
pub(in crate::service::wait_queue) enum PlaceClaim {
    /// The process has waited in this place for `age`.
    Kept { age: Duration },
    /// Any earlier place is given up.
    New,
}

impl QueueState {
    /// Finds the place for an attempt of `waiter`. If the old one does not pass to it, its queue entry is revoked.
    pub(crate) fn claim_place(&mut self, waiter: &LocalWaiter, now: Moment) -> PlaceClaim {
        if let Some(place) = self.dispatcher.place {
            if place.passes_to(waiter, &self.target) {
                let age = now.since(place.taken);
                return PlaceClaim::Kept { age };
            }
            self.commands.revoke = self.dispatcher.entry.take();
        }

        self.dispatcher.place = Some(Place::taken_for(waiter, now));
        PlaceClaim::New
    }

    /// Forgets the place, which the server has removed with its grant.
    pub(crate) const fn forget_place(&mut self) {
        self.dispatcher.place = None;
    }

    /// Whether `head` can wait on after a busy reply for `previous`, without an attempt of its own.
    pub(super) fn can_take_over(&self, head: &LocalWaiter, previous: &LocalWaiter) -> bool {
        let place = self.dispatcher.place;
        head.waits_like(previous) && place.is_none_or(|place| place.passes_to(head, &self.target))
    }
}
