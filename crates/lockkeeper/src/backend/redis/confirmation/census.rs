//! Which replicas a master has.

use std::time::Duration;

use super::verdict::Question;
use crate::backend::redis::reply::HostAndPort;

/// The replicas that a master lists, and the number that its voters know.
#[derive(Clone, Debug)]
pub(crate) struct Census {
    pub(crate) listed: Vec<ListedReplica>,
    /// Dead replicas count too. The error is the question that was refused.
    pub(crate) known_to_voters: Result<u32, Question>,
}

impl Census {
    /// How many replicas `WAIT` can count, which includes silent ones.
    pub(crate) fn online(&self) -> u32 {
        count(self.listed.iter().filter(|one| one.link != ReplicaLink::Synchronizing))
    }
}

/// How much a census finds out about each listed replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CensusDetail {
    /// Only that it is [online](ReplicaLink::Online).
    Presence,
    /// The state of its link, if the master tells.
    Links,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedReplica {
    /// `None` if a proxy reports it in another form.
    pub(crate) address: Option<HostAndPort>,
    pub(crate) link: ReplicaLink,
}

/// A replica's link, as its master sees it. `lag` is the time since the last sign of life, in whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaLink {
    /// The replica is waiting for a full copy, or receiving it.
    Synchronizing,
    /// The replica's offset is 0. It is loading its copy, is a tool that never acknowledges, or has just reconnected.
    Unacknowledged {
        lag: Duration,
    },
    Acknowledged {
        lag: Duration,
    },
    /// One of the two above.
    Online,
}

pub(super) fn count(replicas: impl Iterator) -> u32 {
    replicas.count().try_into().unwrap_or(u32::MAX)
}
