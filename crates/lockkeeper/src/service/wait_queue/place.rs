//! Decides whether a dispatcher's place in the server's queue passes to the next local waiter.
//!
//! The place is a ticket or a queue entry. If the head of the wait queue gives up, the next waiter normally inherits
//! it, so that the process does not start at the end again.

use super::waiter::LocalWaiter;
use crate::base::clock::Moment;
use crate::engine::Target;

/// For what and when a dispatcher has taken its place.
#[derive(Clone, Copy)]
pub(super) struct Place {
    permits: u32,
    taken: Moment,
}

impl Place {
    pub(super) const fn taken_for(waiter: &LocalWaiter, now: Moment) -> Self {
        Self {
            permits: waiter.request.spec.permits,
            taken: now,
        }
    }

    /// Whether `waiter` may use this place. There are two conditions:
    ///
    /// - It wants the same number of permits, which the server has stored with the place.
    /// - If the place blocks others, the waiter was already waiting when it was taken. A series of calls could
    ///   otherwise keep it forever, although each of them times out.
    pub(super) fn passes_to(self, waiter: &LocalWaiter, target: &Target) -> bool {
        let was_waiting = waiter.since <= self.taken;
        waiter.request.spec.permits == self.permits && (was_waiting || !waiter.blocks_others(target))
    }
}
