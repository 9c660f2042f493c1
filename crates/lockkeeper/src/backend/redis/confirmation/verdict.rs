//! What the voters say about a master and its replicas. `sentinel/vouching/` and `cluster/vouching.rs` work it out.

use std::time::Duration;

use crate::backend::redis::reply::HostAndPort;

/// How long a voter may have been without a reply from the master, and still be in touch with it.
pub(crate) const IN_TOUCH_WITHIN: Duration = Duration::from_secs(2);

/// A command with which a keeper asks the voters, such as `CLUSTER NODES`.
pub(crate) type Question = &'static str;

/// The result of one poll of the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Enough voters to prevent a failover are in touch with the master, and none has a veto.
    Vouched {
        /// How long before the poll that many voters had last heard from the master.
        heard: Duration,
        replicas: Vec<KnownReplica>,
    },
    /// The keeper knows no voters, as with a plain `redis://`.
    NoVoters,
    Against(Objection),
}

/// Why the voters do not vouch for a master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    /// A voter has a veto, or too few have replied or heard from the master.
    OutOfTouch,
    /// The sentinels hear from the master, but are a minority of those that they remember.
    DeadPeers,
    Refused(Question),
}

/// A replica under one address, as one voter sees it.
pub(crate) struct Sighting<'a> {
    /// Empty if the voter does not know it.
    pub(crate) id: &'a str,
    pub(crate) address: &'a HostAndPort,
    /// For how long the replica has left a ping unanswered, or has been without its master.
    pub(crate) missing_for: Option<Duration>,
}

/// A replica, as the voters that know it see it together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownReplica {
    /// Empty if the voters hide the replica.
    pub(crate) addresses: Vec<HostAndPort>,
    /// The shortest time for which they show it as missing. `None` unless all of them do.
    pub(crate) missing_for: Option<Duration>,
}

impl KnownReplica {
    /// Merges the sightings that share an id or an address.
    pub(crate) fn all_of<'a>(sightings: impl IntoIterator<Item = Sighting<'a>>) -> Vec<Self> {
        let mut replicas: Vec<Vec<Sighting<'a>>> = Vec::new();
        for sighting in sightings {
            let is_same = |other: &Sighting<'_>| {
                other.address == sighting.address || (other.id == sighting.id && !sighting.id.is_empty())
            };
            match replicas.iter_mut().find(|replica| replica.iter().any(is_same)) {
                Some(replica) => replica.push(sighting),
                None => replicas.push(vec![sighting]),
            }
        }

        let merged = |sightings: Vec<Sighting<'_>>| Self {
            addresses: sightings.iter().map(|sighting| sighting.address.clone()).collect(),
            missing_for: sightings.iter().map(|sighting| sighting.missing_for).min().flatten(),
        };
        replicas.into_iter().map(merged).collect()
    }
}

/// The time within which `needed` voters have heard from the master, given that time for each of them.
pub(crate) fn heard_by(needed: usize, ages: impl IntoIterator<Item = Duration>) -> Option<Duration> {
    let mut ages: Vec<_> = ages.into_iter().collect();
    ages.sort_unstable();
    ages.get(needed.checked_sub(1)?).copied()
}
