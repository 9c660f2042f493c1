//! The deadline rule: which requests prove that the leader has restarted a session's timeout.
//!
//! Only the leader expires sessions. A follower answers pings and reads by itself, even while it is cut off, and
//! reports its active sessions only when the leader pings it, twice in a tick. Reports and writes share one ordered
//! channel. An answered write therefore proves the requests that *the same member* had received a tick earlier.
//!
//! A request to open or resume a session goes to the leader at once, so any later answered write proves it.

use std::time::Duration;

use crate::base::clock::Moment;

/// The client asks for a session of at least this many ticks, so that no heartbeat has to wait for long.
pub(super) const WANTED_TICKS: u32 = 6;

/// A proof gets two ticks old, so a shorter session would leave no time to change the member.
pub(super) const REQUIRED_TICKS: u32 = 4;

/// The latest heartbeat of one connection, which is not proven yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct SignOfLife {
    pub(super) sent: Moment,
    /// The tick counts from here, because the request may have been delayed until just before its reply.
    pub(super) answered: Moment,
}

impl SignOfLife {
    /// When a write may be sent to prove this sign.
    pub(super) fn provable_from(self, tick: Duration) -> Moment {
        self.answered.plus(tick)
    }

    /// Takes note of an answered write. Returns the moment from which it proves the session, if any.
    pub(super) fn follow_with(&mut self, write: Self, tick: Duration) -> Option<Moment> {
        (write.sent >= self.provable_from(tick)).then(|| std::mem::replace(self, write).sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_nanos(100);

    fn write(sent: u64, answered: u64) -> SignOfLife {
        SignOfLife {
            sent: Moment::from_nanos(sent),
            answered: Moment::from_nanos(answered),
        }
    }

    fn proven<const N: usize>(mut sign: SignOfLife, writes: [SignOfLife; N]) -> [Option<u64>; N] {
        writes.map(|write| sign.follow_with(write, TICK).map(Moment::as_nanos))
    }

    #[test]
    fn a_write_proves_when_the_previous_one_was_sent() {
        assert_eq!(
            proven(write(1, 5), [write(105, 110), write(900, 910)]),
            [Some(1), Some(105)]
        );
    }

    #[test]
    fn a_slow_reply_does_not_count_towards_the_tick() {
        assert_eq!(proven(write(1, 500), [write(501, 502)]), [None]);
        assert_eq!(proven(write(1, 5), [write(104, 900)]), [None]);
    }

    #[test]
    fn early_writes_do_not_postpone_the_proof() {
        assert_eq!(proven(write(1, 5), [write(60, 65), write(120, 125)]), [None, Some(1)]);
    }
}
