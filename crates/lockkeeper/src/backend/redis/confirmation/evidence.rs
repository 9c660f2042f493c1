//! Decides which replicas the evidence excuses. It does no I/O, and reads no clock.
//!
//! **A replica is excused only once the voters have heard from the master since that replica went missing.** A master
//! that is cut off loses its replicas too, and has also been heard from recently, but never again afterwards.
//!
//! Three kinds of evidence show for how long a replica has been missing:
//!
//! 1. For a replica that the master lists: the time since its last acknowledgement.
//! 2. For any other: the time for which all voters show it as missing.
//! 3. The age of a write that it has not confirmed, in a [`Shortfall`].
//!
//! The servers keep the first two, so they spare a new keeper the pause. Each excuses only the replica that it names.
//! If they were merely counted, a frozen replica could excuse a healthy one that has just been cut off.

use std::time::Duration;

use super::census::{Census, ListedReplica, ReplicaLink, count};
use super::verdict::{KnownReplica, Verdict};
use crate::base::clock::Moment;

/// A healthy replica acknowledges once a second, and the master rounds that time to seconds.
const HEALTHY_LAG: Duration = Duration::from_secs(2);

/// By how much the other two kinds may overstate an absence. The servers round, and a cut reaches its links in turn.
const AGE_ALLOWANCE: Duration = Duration::from_secs(1);

/// The shortest absence that the voters can excuse.
const MIN_ABSENCE: Duration = Duration::from_secs(1);

/// A time in which too few replicas have confirmed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shortfall {
    /// The master had the unconfirmed write by then.
    pub(super) since: Moment,
    /// The replicas lacked it at least until then.
    pub(super) until: Moment,
    pub(super) confirmed: u32,
}

impl Shortfall {
    fn missing_since(&self) -> Moment {
        self.since.plus(AGE_ALLOWANCE)
    }

    /// Whether a healthy replica would have acknowledged meanwhile, even one that had only just reconnected.
    fn is_conclusive(&self) -> bool {
        self.until >= self.missing_since()
    }
}

/// The result of an *inquiry*: a census and a poll, taken together.
#[derive(Clone, Debug)]
pub(super) struct Evidence {
    pub(super) census: Census,
    pub(super) verdict: Verdict,
    pub(super) asked: Moment,
    pub(super) received: Moment,
}

impl Evidence {
    /// How many replicas are not excused. `None` if the voters object, or the evidence predates the shortfall.
    pub(super) fn required(&self, shortfall: &Shortfall) -> Option<u32> {
        if self.asked < shortfall.since {
            return None;
        }

        let (excuses_all_missing, unexcused) = match &self.verdict {
            Verdict::Against(_) => return None,
            // A replica that has only just reconnected would be ignored too if it were still disconnected.
            Verdict::NoVoters => (
                shortfall.is_conclusive(),
                self.unexcused_listed(MIN_ABSENCE, Duration::MAX),
            ),
            Verdict::Vouched { heard, replicas } => {
                let missing_since = shortfall.missing_since();
                let has_lasted = shortfall.until >= missing_since.plus(MIN_ABSENCE);
                let has_heard_since = missing_since.plus(*heard) <= self.asked;

                // The voters may have replied at the start of the inquiry, and the ages may be from its end.
                let min_age = (*heard + self.received.since(self.asked)).max(MIN_ABSENCE);

                // A replica that loads its copy keeps its lag low. One that was cut off right after it reconnected has
                // no acknowledgement either, but a census this late shows its silence.
                let is_late = has_lasted && self.asked >= missing_since.plus(MIN_ABSENCE);
                let listed = self.unexcused_listed(min_age, if is_late { HEALTHY_LAG } else { Duration::ZERO });
                let unlisted = self.unexcused_unlisted(min_age, replicas);
                (has_lasted && has_heard_since, listed + unlisted)
            }
        };

        Some(if excuses_all_missing {
            shortfall.confirmed
        } else {
            unexcused.max(shortfall.confirmed)
        })
    }

    /// A replica without an acknowledgement counts as loading if its lag is below `loading_lag`.
    fn unexcused_listed(&self, min_age: Duration, loading_lag: Duration) -> u32 {
        let is_excused = |replica: &ListedReplica| match replica.link {
            ReplicaLink::Synchronizing => true,
            ReplicaLink::Unacknowledged { lag } if lag < loading_lag => true,
            ReplicaLink::Unacknowledged { lag } | ReplicaLink::Acknowledged { lag } => lag > min_age + HEALTHY_LAG,
            ReplicaLink::Online => false,
        };
        count(self.census.listed.iter().filter(|replica| !is_excused(replica)))
    }

    /// A listed replica that the voters hide, or know under another address, counts here again. That is only slower.
    fn unexcused_unlisted(&self, min_age: Duration, known: &[KnownReplica]) -> u32 {
        let is_listed = |replica: &KnownReplica| {
            let mut listed = self.census.listed.iter().filter_map(|listed| listed.address.as_ref());
            listed.any(|address| replica.addresses.contains(address))
        };
        let is_excused = |replica: &KnownReplica| replica.missing_for > Some(min_age + AGE_ALLOWANCE);
        let unexcused = count(known.iter().filter(|one| !is_listed(one) && !is_excused(one)));

        // Only a voter that has not replied to the poll may know these.
        let known_to_voters = self.census.known_to_voters.unwrap_or(0);
        unexcused + known_to_voters.saturating_sub(count(known.iter()))
    }

    /// How many listed replicas show signs of life, so that they might confirm a write.
    pub(super) fn responsive(&self) -> u32 {
        let is_responsive = |replica: &&ListedReplica| match replica.link {
            ReplicaLink::Synchronizing | ReplicaLink::Unacknowledged { .. } => false,
            ReplicaLink::Acknowledged { lag } => lag <= HEALTHY_LAG,
            ReplicaLink::Online => true,
        };
        count(self.census.listed.iter().filter(is_responsive))
    }
}
