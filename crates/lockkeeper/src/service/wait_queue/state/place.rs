//! Decides whether the process's place in the server's queue passes to the next local waiter.
//!
//! The place is a ticket or a queue entry. If the head of the wait queue gives up, the next waiter normally inherits
//! it, so that the process does not start at the end again. A grant ends the place, except that of readers: it stays
//! for those that were waiting then, so that no later writer overtakes them.

use std::time::Duration;

use super::QueueState;
use super::cohort::Cohort;
use crate::base::clock::Moment;
use crate::engine::{Target, WRITER};
use crate::service::wait_queue::waiter::LocalWaiter;

/// For what and when the process has taken its place.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    permits: u32,
    taken: Moment,
    /// Whether the dispatcher has asked from this place. Until then, the server knows it only if the lead has an entry.
    is_claimed: bool,
    /// Whether a caller has spent its whole wait in this place, and has given up.
    has_outlasted_a_wait: bool,
    /// Once a reader has entered from this place, the readers that follow it.
    entering: Option<Cohort>,
}

impl Place {
    pub(super) const fn taken_for(waiter: &LocalWaiter, taken: Moment) -> Self {
        Self {
            permits: waiter.request.spec.permits,
            taken,
            is_claimed: false,
            has_outlasted_a_wait: false,
            entering: None,
        }
    }

    pub(super) fn head_gave_up(&mut self, head: &LocalWaiter) {
        self.has_outlasted_a_wait |= head.since >= self.taken;
    }

    /// A writer has come in between, so the readers wait again, and later ones may join them.
    pub(super) const fn found_busy(&mut self) {
        self.entering = None;
    }

    /// Whether `waiter` is a reader that follows one that has just entered.
    pub(super) fn admits(self, waiter: &LocalWaiter) -> bool {
        self.entering.is_some_and(|cohort| cohort.includes(waiter))
    }

    /// Whether `waiter` may use this place. There are three conditions:
    ///
    /// - If readers are entering, it is one of them. A steady stream of readers would otherwise starve the writers.
    /// - It wants the same number of permits, which the server has stored with the place.
    /// - If the place blocks others and has outlasted a wait, the waiter was already waiting when it was taken. A
    ///   series of calls could otherwise keep it forever, although each of them times out. If it closed any sooner,
    ///   each caller might get a new place for only the rest of its wait, and none would succeed.
    fn passes_to(self, waiter: &LocalWaiter, target: &Target) -> bool {
        // A writer blocks new readers, and a call for several permits blocks those for fewer.
        let blocks_others = target.spec == &WRITER || self.permits > 1;
        let is_closed = blocks_others && self.has_outlasted_a_wait;

        self.entering.is_none_or(|cohort| cohort.includes(waiter))
            && waiter.request.spec.permits == self.permits
            && (!is_closed || waiter.since <= self.taken)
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
        if let Some(place) = &mut self.dispatcher.place {
            if place.passes_to(waiter, &self.target) {
                place.is_claimed = true;
                let age = now.since(place.taken);
                return PlaceClaim::Kept { age };
            }
            self.commands.revoke = self.dispatcher.entry.take();
        }

        self.dispatcher.place = Some(Place {
            is_claimed: true,
            ..Place::taken_for(waiter, now)
        });
        PlaceClaim::New
    }

    /// Notes that the head's attempt was granted.
    pub(crate) fn place_granted(&mut self, now: Moment) {
        let cohort = self.form_cohort(now);
        match &mut self.dispatcher.place {
            Some(place) if self.target.shares_ticket() => _ = place.entering.get_or_insert(cohort),
            place => *place = None,
        }
    }

    /// Whether a reader behind the head will need the place after the head's grant.
    pub(crate) fn is_place_shared(&self) -> bool {
        let next = Option::zip(self.dispatcher.place, self.waiters.get(1));
        self.target.shares_ticket() && next.is_some_and(|(place, next)| place.passes_to(next, &self.target))
    }

    /// Whether the process would lose a place that the server knows, if `waiter` went before `head`.
    pub(super) fn would_lose_place(&self, waiter: &LocalWaiter, head: &LocalWaiter) -> bool {
        let has_entry = self.dispatcher.entry.is_some();
        let place = self.dispatcher.place.filter(|place| place.is_claimed || has_entry);
        place.is_some_and(|place| !waiter.request.asks_like(&head.request) || !place.passes_to(waiter, &self.target))
    }

    /// Whether `head` can wait on after a busy reply for `previous`, without an attempt of its own.
    pub(super) fn can_take_over(&self, head: &LocalWaiter, previous: &LocalWaiter) -> bool {
        let place = self.dispatcher.place;
        head.waits_like(previous) && place.is_none_or(|place| place.passes_to(head, &self.target))
    }
}
