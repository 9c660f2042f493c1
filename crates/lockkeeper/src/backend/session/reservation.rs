//! Keeps a multi mutex from starving.
//!
//! A multi mutex usually waits in one queue, and tries its other names when it reaches the head. That never succeeds
//! while those have queues too. So after some lost turns it makes a *reservation*: it joins all queues in one
//! transaction. Two reservations are then in the same order everywhere, and cannot deadlock. But the holder of one
//! name may be waiting for another, so a reservation has a time limit.

use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tokio::time::timeout;

use super::store::{SessionFuture, WatchEvent};
use crate::base::clock::Moment;

const LOST_TURNS_PER_RESERVATION: u32 = 2;

/// The limit of a waiter's first reservation. It doubles for each further one, so that slow queues are passed too.
const FIRST_LIMIT: Duration = Duration::from_secs(1);
const MAX_DOUBLINGS: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Reservation {
    lost_turns: u32,
    /// When the current reservation ends, if there is one.
    pub(super) until: Option<Moment>,
}

impl Reservation {
    /// Counts a turn in which another name was busy. Returns whether a reservation starts.
    pub(super) fn starts_after_lost_turn(&mut self, now: Moment) -> bool {
        self.lost_turns += 1;
        if self.lost_turns.is_multiple_of(LOST_TURNS_PER_RESERVATION) {
            let earlier = self.lost_turns / LOST_TURNS_PER_RESERVATION - 1;
            self.until = Some(now.plus(FIRST_LIMIT * (1 << earlier.min(MAX_DOUBLINGS))));
        }
        self.until.is_some()
    }

    /// Ends the reservation if its time has passed. Returns whether it did.
    pub(super) fn expire(&mut self, now: Moment) -> bool {
        self.until.take_if(|until| *until <= now).is_some()
    }

    /// Makes a watch end with the reservation at the latest.
    pub(super) fn limit(
        &self,
        watch: SessionFuture<'static, WatchEvent>,
        now: Moment,
    ) -> SessionFuture<'static, WatchEvent> {
        let Some(until) = self.until else { return watch };
        timeout(until.since(now), watch)
            .unwrap_or_else(|_| Ok(WatchEvent::Changed))
            .boxed()
    }
}
