//! The masters that a keeper remembers, because the replication ids soon stop showing how two masters are related.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::run::ReportedRun;
use crate::backend::redis::reply::Role;
use crate::base::clock::Moment;

/// A master that was out of sight for longer can have been demoted and promoted again, and have lost the traces.
const LONG_ABSENCE: Duration = Duration::from_secs(30);

/// What another master is to the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The other master was promoted from the current one.
    Promoted,
    /// The current master was promoted from the other one, perhaps through several promotions.
    Predecessor,
    /// The other master was promoted from a former master, but not from the current one.
    Sibling,
    /// The keeper has left the other master, and knows of no promotion that orders the two.
    Left,
    /// Like `Left`, but the keeper has left it only to return to the current master.
    ReturnedFrom,
    Unrelated,
}

struct FormerMaster {
    relation: Relation,
    /// The master's last report, and its time. `None` if the keeper has never met this master.
    run: Option<(ReportedRun, Moment)>,
    /// The master's replication id, if another master was promoted from it or beside it.
    history: Option<Arc<str>>,
    /// The master's address, and when the keeper left it. If the master restarts there, nothing else identifies it.
    address: Option<(SocketAddr, Moment)>,
}

impl FormerMaster {
    fn has_history(&self, history: Option<&Arc<str>>) -> bool {
        history.is_some() && self.history.as_ref() == history
    }

    fn is_run(&self, found: &ReportedRun) -> bool {
        self.run.as_ref().is_some_and(|(run, _)| run.id == found.id)
    }

    fn was_at(&self, address: Option<SocketAddr>) -> bool {
        self.address.is_some_and(|(former, _)| Some(former) == address)
    }

    /// Whether it may have been a replica since the keeper last met it. Its id also changes when its backlog expires.
    fn may_have_followed(&self, found: &ReportedRun, now: Moment) -> bool {
        self.run.as_ref().is_some_and(|(run, met)| {
            run.history != found.history && (found.former_history.is_some() || now.since(*met) > LONG_ABSENCE)
        })
    }
}

/// The former masters of one shard, in the order in which the keeper has learnt of them.
#[derive(Default)]
pub(super) struct FormerMasters(Vec<FormerMaster>);

impl FormerMasters {
    /// How the master that the keeper has `found` at `address` is related to the `current` one.
    pub(super) fn relation(&self, address: Option<SocketAddr>, found: &ReportedRun, current: &ReportedRun) -> Relation {
        let mut latest_first = self.0.iter().rev();
        let known = latest_first.find(|former| former.is_run(found) || former.has_history(found.history.as_ref()));
        let shares_origin = |former: &FormerMaster| former.has_history(found.former_history.as_ref());

        match known {
            _ if found.was_replica_of(current) => Relation::Promoted,
            _ if current.was_replica_of(found) => Relation::Predecessor,
            Some(former) => former.relation,
            None if self.0.iter().any(|former| former.was_at(address)) => Relation::Left,
            None if self.0.iter().any(shares_origin) => Relation::Sibling,
            None => Relation::Unrelated,
        }
    }

    /// Remembers the master from which the `current` one says that it was promoted.
    pub(super) fn note_origin_of(&mut self, current: &ReportedRun) {
        let origin = current.former_history.as_ref();
        if origin.is_some() && !self.0.iter().any(|former| former.has_history(origin)) {
            self.0.push(FormerMaster {
                relation: Relation::Predecessor,
                run: None,
                history: origin.cloned(),
                address: None,
            });
        }
    }

    /// Notes any server's report. A former master loses its place in the order once it has been a replica.
    pub(super) fn note_meeting(&mut self, found: &ReportedRun, role: Role, now: Moment) {
        for former in &mut self.0 {
            let is_first_meeting =
                former.run.is_none() && role == Role::Master && former.has_history(found.history.as_ref());
            if former.is_run(found) || is_first_meeting {
                if role == Role::Replica || former.may_have_followed(found, now) {
                    former.relation = Relation::Left;
                }
                former.run = Some((found.clone(), now));
            }
        }
    }

    /// Remembers the `old` master, which the keeper leaves for the one that it has `found`. Each has its address.
    pub(super) fn note_move(
        &mut self,
        (old_address, old): (Option<SocketAddr>, &ReportedRun),
        (address, found): (Option<SocketAddr>, &ReportedRun),
        now: Moment,
    ) {
        let relation = self.relation(address, found, old);
        let is_return = matches!(relation, Relation::Predecessor | Relation::Left);
        let is_forward = matches!(
            relation,
            Relation::Promoted | Relation::Sibling | Relation::ReturnedFrom
        );

        // The relations must now describe the new master. Only a chain of promotions carries over.
        for former in &mut self.0 {
            if (former.relation, relation) != (Relation::Predecessor, Relation::Promoted) {
                former.relation = Relation::Left;
            }
            if is_forward || former.was_at(address) {
                former.address = None;
            }
            if is_return {
                former.history = None;
            }
            former.run.take_if(|(run, _)| run.id == found.id);
        }
        self.0.retain(|former| former.run.is_some() || former.history.is_some());

        self.0.push(FormerMaster {
            relation: match relation {
                Relation::Promoted => Relation::Predecessor,
                Relation::Predecessor => Relation::Promoted,
                Relation::Left => Relation::ReturnedFrom,
                Relation::Sibling | Relation::ReturnedFrom | Relation::Unrelated => Relation::Left,
            },
            run: Some((old.clone(), now)),
            history: old.history.clone().filter(|_| is_forward),
            address: (old_address.map(|left| (left, now))).filter(|_| is_forward && old_address != address),
        });
    }

    /// Forgets the addresses that the keeper left more than `age` ago, because they can pass to other servers.
    pub(super) fn forget_addresses(&mut self, age: Duration, now: Moment) {
        for former in &mut self.0 {
            former.address.take_if(|(_, left)| now.since(*left) >= age);
        }
    }
}
