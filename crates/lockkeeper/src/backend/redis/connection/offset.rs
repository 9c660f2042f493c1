//! Estimates the server's clock from the timestamps in its replies.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::base::clock::Moment;

/// The server's clock minus the local clock, in microseconds.
///
/// The server read its clock between the sending of a request and the arrival of the reply, so each reply bounds the
/// offset. The estimate changes only if it is outside these bounds. A slow reply therefore never makes it worse.
pub(crate) struct ServerOffset(AtomicI64);

impl ServerOffset {
    /// Assumes that the server read its clock halfway through the round trip.
    pub(crate) fn new(server_time: u64, sent: Moment, received: Moment) -> Self {
        let (lowest, highest) = bounds(server_time, sent, received);
        Self(AtomicI64::new(lowest + (highest - lowest) / 2))
    }

    pub(crate) fn learn(&self, server_time: u64, sent: Moment, received: Moment) {
        let (lowest, highest) = bounds(server_time, sent, received);
        let current = self.0.load(Ordering::Relaxed);
        if current < lowest || current > highest {
            // Concurrent replies may overwrite each other's estimate. Both are valid.
            self.0.store(current.clamp(lowest, highest), Ordering::Relaxed);
        }
    }

    /// The server's time at a moment, in microseconds since 1970.
    pub(crate) fn server_time(&self, at: Moment) -> u64 {
        microseconds(at)
            .saturating_add(self.0.load(Ordering::Relaxed))
            .max(0)
            .cast_unsigned()
    }
}

fn bounds(server_time: u64, sent: Moment, received: Moment) -> (i64, i64) {
    let server_time = i64::try_from(server_time).unwrap_or(i64::MAX);
    // The extra microsecond allows for truncated clock readings.
    let lowest = server_time.saturating_sub(microseconds(received).saturating_add(1));
    let highest = server_time.saturating_sub(microseconds(sent));
    (lowest, highest.max(lowest))
}

fn microseconds(at: Moment) -> i64 {
    i64::try_from(at.as_nanos() / 1000).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(microseconds: u64) -> Moment {
        Moment::from_nanos(microseconds * 1000)
    }

    #[test]
    fn a_slow_reply_does_not_spoil_a_better_estimate() {
        let offset = ServerOffset::new(1_000_050, at(0), at(100));
        let guess = offset.server_time(at(100));
        assert!((1_000_099..=1_000_100).contains(&guess), "{guess}");
        // This request took two seconds to arrive, so the midpoint would be off by a second.
        offset.learn(3_000_000, at(200), at(2_000_200));
        assert_eq!(offset.server_time(at(100)), guess);
    }

    #[test]
    fn a_clock_that_stepped_is_followed() {
        let offset = ServerOffset::new(1_000_050, at(0), at(100));
        offset.learn(500, at(200), at(300));
        let guess = offset.server_time(at(300));
        assert!((499..=601).contains(&guess), "{guess}");
        offset.learn(9_000_000, at(400), at(500));
        let guess = offset.server_time(at(500));
        assert!((8_999_999..=9_000_101).contains(&guess), "{guess}");
    }
}
