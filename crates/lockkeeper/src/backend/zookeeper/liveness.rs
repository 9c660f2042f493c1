//! Decides which replies prove that a ZooKeeper session is alive. A holder's deadline depends on that proof.
//!
//! Only the leader expires sessions, so a heartbeat counts only once the leader has learned of it. A follower replies
//! to pings and reads by itself, even while it is cut off from the leader. It reports its active sessions to the leader
//! only twice in a *tick*, the servers' `tickTime`.
//!
//! Those reports travel on the same ordered channel as the writes that the follower forwards. So each heartbeat is a
//! write, sent at least one tick after the reply to the previous heartbeat. By then the follower has sent the report of
//! that previous heartbeat, and the new write travels behind it. The reply to the new write thus proves the *previous*
//! heartbeat, provided that both went to the same member.
//!
//! A request to open or resume a session goes to the leader at once, so the reply to any later write proves it.

use std::time::Duration;

use crate::base::clock::Moment;

/// The client asks for a session of at least this many ticks, so that the tick which must pass between two heartbeats
/// is a small part of its timeout.
pub(super) const WANTED_TICKS: u32 = 6;

/// The shortest session that the client accepts, in ticks.
///
/// A heartbeat is proven only by the next one, a tick later, and another tick passes before the next proof. So even on
/// a healthy connection, the latest proven heartbeat can be two ticks old. If the server fails at that moment, a
/// session of four ticks leaves the client two more to switch to another server. A shorter one would leave too little.
pub(super) const REQUIRED_TICKS: u32 = 4;

/// When a heartbeat was sent and answered. Each connection keeps this for its latest heartbeat, which is not proven
/// yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct SignOfLife {
    pub(super) sent: Moment,
    /// When the reply arrived. The wait of one tick counts from here, because the member may have received the request
    /// only just before.
    pub(super) answered: Moment,
}

impl SignOfLife {
    /// The earliest time at which a write can be sent that proves this heartbeat.
    pub(super) fn provable_from(self, tick: Duration) -> Moment {
        self.answered.plus(tick)
    }

    /// Handles the reply to a later write.
    ///
    /// If the write was sent late enough, it proves this heartbeat, and becomes the new unproven one. The result is
    /// then the time at which the proven heartbeat was sent. A write that was sent too early changes nothing, and the
    /// result is `None`.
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
