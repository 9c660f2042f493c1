//! Lets a waiter with a ticket sleep through the signals that are for those ahead of it.
//!
//! A busy reply says how many signals precede the waiter's turn. The waiter sleeps through half of them, and asks
//! again. Its requests thus grow with the logarithm of the queue. If it slept through all of them, each lost signal
//! would leave the object unused until a timer.

use std::time::Duration;

use crate::base::clock::Moment;
use crate::engine::ticket_timing::{MAX_SIGNAL_TIMEOUT, MIN_COUNTDOWN_TIMEOUT, TIMEOUT_PER_SIGNAL};
use crate::engine::{Channel, Rank, Seen};

/// How long a waiter sleeps without a signal if it awaits this many.
fn signal_timeout(signals: u64) -> Duration {
    let signals = u32::try_from(signals).unwrap_or(u32::MAX);
    TIMEOUT_PER_SIGNAL.saturating_mul(signals).min(MAX_SIGNAL_TIMEOUT)
}

/// The signals that must still arrive to end the pause after a busy reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Countdown {
    signals: u64,
    /// When the pause ends anyway.
    latest: Moment,
}

impl Countdown {
    /// `pause` is how long the waiter sleeps from `now` if no signal arrives.
    pub(super) fn new(rank: Rank, pause: Duration, now: Moment) -> Self {
        Self {
            signals: rank.signals / 2,
            latest: now.plus(pause.max(MIN_COUNTDOWN_TIMEOUT)),
        }
    }

    /// Counts the signals since `seen`. If there are any, returns the new end of the pause.
    pub(super) fn count(&mut self, seen: &mut Seen, channel: &Channel, now: Moment) -> Option<Moment> {
        let arrived = channel.catch_up(seen);
        if arrived == 0 {
            return None;
        }

        self.signals = self.signals.saturating_sub(arrived);

        // A semaphore's message is its number of available permits, each of which can serve a waiter.
        if let Some(available) = channel.last_message()
            && i128::from(available) > i128::from(self.signals)
        {
            self.signals = 0;
        }

        Some(now.plus(signal_timeout(self.signals)).min(self.latest))
    }
}
