//! Decides whether to believe a sentinel, and when to leave it. It does no I/O, and reads no clock.
//!
//! If the URL has one address, each connection may reach another sentinel, as behind a Kubernetes Service, and no other
//! outvotes it. One that was cut off or has restarted can still name a former master. So **the client changes its
//! master only for a higher epoch, or for a sentinel that has a lasting quorum. It leaves a sentinel that lastingly has
//! none.**
//!
//! Neither check is enough alone. The epoch rises with each failover, but a recreated deployment starts again at zero.
//! A sentinel that has just restarted has a quorum at once, but needs a moment to learn of a failover from its peers.

#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::time::Instant;

use super::question::{SentinelQuorum, SentinelReply};
use crate::backend::redis::reply::HostAndPort;

/// How long a state must last to be *lasting*. Sentinels exchange their news every two seconds.
const LASTING: Duration = Duration::from_secs(3);

/// The most that the time between two questions counts: the usual second, and some slack for the timer. A sentinel that
/// replies late may have been frozen, and then it has learnt nothing meanwhile.
const MAX_STEP: Duration = Duration::from_millis(1_050);

/// The longest random delay before the client leaves. If a fleet left at once, its handshakes would put the last living
/// sentinel into TILT mode, which prevents a failover for half a minute.
pub(super) const MAX_LEAVING_DELAY: Duration = Duration::from_secs(3);

/// The cap of the growing stays at sentinels without a quorum.
const MAX_STAY: Duration = Duration::from_mins(1);

/// The least that a stay counts. Otherwise the stays would never grow if each ended with its first reply.
const MIN_COUNTED_STAY: Duration = Duration::from_secs(1);

/// When a question was sent, and when its reply arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange {
    pub(super) asked: Instant,
    pub(super) received: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Judgement {
    /// Whether the client may use the master that the reply names.
    pub(super) is_believed: bool,
    /// Whether the client should try another connection.
    pub(super) should_leave: bool,
}

/// What the client remembers of the replies from one address.
#[derive(Clone, Debug, Default)]
pub(super) struct Trust {
    /// The master that the client believes in, and its epoch.
    master: Option<HostAndPort>,
    epoch: Option<u64>,
    streak: Option<QuorumStreak>,
    /// The time without a quorum on earlier connections, since the last reply with one.
    earlier_without_quorum: Duration,
    /// The random delay of this connection.
    leaving_delay: Duration,
}

/// The latest replies on one connection that all had a quorum, or all had none.
///
/// It counts from the arrival of the first reply to the sending of the latest question. The sentinel has certainly
/// replied before the one, and after the other.
#[derive(Clone, Copy, Debug)]
struct QuorumStreak {
    has_quorum: bool,
    length: Duration,
    counted_until: Instant,
}

impl Trust {
    /// Starts a connection. `leaving_delay` is random, and at most [`MAX_LEAVING_DELAY`].
    pub(super) fn note_new_connection(&mut self, leaving_delay: Duration) {
        if let Some(streak) = self.streak.take()
            && !streak.has_quorum
        {
            self.earlier_without_quorum += streak.length.max(MIN_COUNTED_STAY);
        }
        self.leaving_delay = leaving_delay;
    }

    pub(super) fn judge(&mut self, reply: &SentinelReply, exchange: Exchange) -> Judgement {
        // A sentinel that names no master may be retired, while its address already leads to its successor. One that
        // refuses the check must count as having a quorum, or the client could follow no failover there.
        let named = reply.master.as_ref().ok().and_then(Option::as_ref);
        let has_quorum = named.is_some() && reply.quorum != SentinelQuorum::Missing;
        let streak = self.extend_streak(has_quorum, exchange);

        let has_lasting_quorum = has_quorum && streak >= LASTING;
        if named.is_some() && (self.master.is_none() || reply.epoch > self.epoch || has_lasting_quorum) {
            self.master = named.cloned();
            self.epoch = reply.epoch;
        }
        let is_believed = named == self.master.as_ref();

        let should_leave = match (has_quorum, is_believed) {
            (true, _) => false,
            (false, true) => self.has_waited_for_quorum(streak),
            // No new connection to the master opens while the client stays here, so it leaves as soon as it may.
            (false, false) => streak >= self.shortest_stay(streak),
        };
        Judgement {
            is_believed,
            should_leave,
        }
    }

    /// Adds a reply to the streak, or begins a new one. Returns its length.
    fn extend_streak(&mut self, has_quorum: bool, exchange: Exchange) -> Duration {
        if has_quorum {
            self.earlier_without_quorum = Duration::ZERO;
        }

        self.streak.take_if(|streak| streak.has_quorum != has_quorum);
        let streak = self.streak.get_or_insert(QuorumStreak {
            has_quorum,
            length: Duration::ZERO,
            counted_until: exchange.received,
        });

        let step = exchange.asked.saturating_duration_since(streak.counted_until);
        streak.length += step.min(MAX_STEP);
        streak.counted_until += step;
        streak.length
    }

    /// Whether the client has waited long enough at a sentinel that has had no quorum for the time `stayed`.
    fn has_waited_for_quorum(&self, stayed: Duration) -> bool {
        let is_lasting = self.earlier_without_quorum + stayed >= LASTING + self.leaving_delay;
        is_lasting && stayed >= self.shortest_stay(stayed) + self.leaving_delay
    }

    /// A third of all the time without a quorum, in whole seconds. The stays grow, as there may be no better sentinel.
    fn shortest_stay(&self, stayed: Duration) -> Duration {
        let without_quorum = self.earlier_without_quorum + stayed;
        Duration::from_secs(without_quorum.as_secs() / 3).min(MAX_STAY)
    }
}
