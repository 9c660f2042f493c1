//! What a keeper remembers of other servers, because their reports soon stop showing how they are related.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::lookups::{LOOKUP_INTERVAL, MISSES_TO_RETURN};
use super::run::ReportedRun;
use crate::backend::redis::reply::Role;
use crate::base::clock::Moment;

/// In a longer absence, a master can have been demoted and promoted again, without any trace in its report.
const LONG_ABSENCE: Duration = Duration::from_secs(30);

/// For how long a master at the address of a replaced one counts as that one. Addresses pass to other servers.
const ADDRESS_LASTS: Duration = LOOKUP_INTERVAL.saturating_mul(MISSES_TO_RETURN);

/// What another master is to the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The other master was promoted from the current one.
    Promoted,
    /// The current master was promoted from the other one, perhaps through several promotions.
    Predecessor,
    /// The keeper has left the other master, and knows of no promotion that orders the two.
    Left,
    Unrelated,
}

struct Predecessor {
    /// Its latest replication id.
    history: Option<Arc<str>>,
    /// The id of its run, and when the keeper last met that. `None` if it never has.
    run: Option<(Arc<str>, Moment)>,
}

#[derive(Default)]
pub(super) struct FormerMasters {
    predecessors: Vec<Predecessor>,
    /// The runs that the keeper has left.
    left: Vec<Arc<str>>,
    /// The address of each master that a promotion has replaced, with its expiry. It identifies that master after a restart.
    addresses: Vec<(SocketAddr, Moment)>,
    /// The runs that have shown that they were replicas. `CONFIG RESETSTAT` erases that from their reports.
    followers: Vec<Arc<str>>,
}

impl FormerMasters {
    /// The replication id of the master from which `run` was promoted, if there is evidence of that.
    pub(super) fn origin_of<'a>(&self, run: &'a ReportedRun) -> Option<&'a Arc<str>> {
        (run.former_history.as_ref()).filter(|_| run.has_followed || self.followers.contains(&run.id))
    }

    /// How the master that the keeper has `found` at `address` is related to the `current` one.
    pub(super) fn relation(&self, address: Option<SocketAddr>, found: &ReportedRun, current: &ReportedRun) -> Relation {
        if (self.origin_of(found)).is_some_and(|origin| Some(origin) == current.history.as_ref()) {
            Relation::Promoted
        } else if self.is_predecessor(found.history.as_ref()) {
            Relation::Predecessor
        } else if self.left.contains(&found.id) || self.addresses.iter().any(|(left, _)| Some(*left) == address) {
            Relation::Left
        } else {
            Relation::Unrelated
        }
    }

    fn is_predecessor(&self, history: Option<&Arc<str>>) -> bool {
        history.is_some() && self.predecessors.iter().any(|known| known.history.as_ref() == history)
    }

    /// Remembers the master from which the `current` one was promoted.
    pub(super) fn note_origin_of(&mut self, current: &ReportedRun) {
        let history = self.origin_of(current).cloned();
        if history.is_some() && !self.is_predecessor(history.as_ref()) {
            self.predecessors.push(Predecessor { history, run: None });
        }
    }

    /// Notes any server's report. A predecessor stops being one once it may have been a replica.
    pub(super) fn note_meeting(&mut self, found: &ReportedRun, role: Role, now: Moment) {
        if role == Role::Replica && found.has_followed && !self.followers.contains(&found.id) {
            self.followers.push(Arc::clone(&found.id));
        }

        self.addresses.retain(|(_, until)| now < *until);
        self.predecessors.retain_mut(|known| {
            let has_same_history = known.history == found.history;
            let is_unchanged = match &known.run {
                // The replication id of a master without replicas also changes when its backlog expires.
                Some((id, met)) if *id == found.id => {
                    has_same_history || (found.former_history.is_none() && now.since(*met) <= LONG_ABSENCE)
                }
                // The keeper meets this predecessor for the first time.
                None if has_same_history && role == Role::Master => true,
                _ => return true,
            };

            known.history.clone_from(&found.history);
            known.run = Some((Arc::clone(&found.id), now));
            is_unchanged && role == Role::Master
        });
    }

    /// Notes that the keeper replaces the `old` master by the one that it has `found`. Each has its address.
    pub(super) fn note_change(
        &mut self,
        (old_address, old): (Option<SocketAddr>, &ReportedRun),
        (address, found): (Option<SocketAddr>, &ReportedRun),
        now: Moment,
    ) {
        if self.relation(address, found, old) == Relation::Promoted {
            let (history, run) = (old.history.clone(), Some((Arc::clone(&old.id), now)));
            self.predecessors.push(Predecessor { history, run });
            (self.addresses).extend(old_address.map(|left| (left, now.plus(ADDRESS_LASTS))));
        } else {
            self.predecessors.clear();
        }

        self.addresses.retain(|(left, _)| Some(*left) != address);
        self.left.retain(|id| *id != found.id);
        self.left.push(Arc::clone(&old.id));
    }
}
