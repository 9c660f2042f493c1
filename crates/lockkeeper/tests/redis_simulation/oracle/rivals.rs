//! Judges what a keeper does while its host name lists a second master, even if no lock gets two holders.

use std::time::Duration;

use lockkeeper_redis_model::{Condition, NodeId, Spell};

use super::Finding;
use super::case::Case;
use super::splits::{THREE_LOOKUPS, has_seen_both, in_time_for, may_go_on};
use crate::fixture::secs;

/// A keeper knows a server's start only from its uptime in whole seconds.
const UPTIME_PRECISION: Duration = secs(2);

/// For this long a master is certainly "under a minute old".
const CERTAINLY_YOUNG: Duration = secs(58);

/// Whether the keeper has used a replica that has restarted as a master, although it could see another master.
pub(super) fn has_trusted_former_replica(case: &Case<'_>, server: NodeId, time: Duration) -> bool {
    let Some(reign) = case.reign(server, time) else {
        return false;
    };
    if !case.scenario.setup.has_host_name() || case.forgot_master(server, time) != Some(reign.began) {
        return false;
    }

    let since = in_time_for(case, time);
    let mut others = case.scenario.deployment.servers().filter(|other| *other != server);
    others.any(|other| {
        case.reign(other, time).is_some_and(|reign| reign.began <= since)
            && has_seen_both(case, [server, other], since, time)
            && !may_go_on(case, [server, other], time)
    })
}

pub(super) fn judge_grant(case: &Case<'_>) -> Option<Finding> {
    let grant = case.writes().next()?;
    let is_wrong = grant.process == case.hold.process && has_trusted_former_replica(case, grant.node, grant.time);
    is_wrong.then(|| {
        let (process, name, time) = (grant.process, &case.hold.name, grant.time);
        Finding::violation(format!(
            "keeper {process} gets {name:?} at {time:?} from a replica that has restarted as a master"
        ))
    })
}

/// Judges a call that has failed because of a second master. One that has just started must not stop earlier keepers.
pub(super) fn judge_standoff(call: &Case<'_>) -> Option<Finding> {
    let (process, end) = (call.hold.process, call.hold.until);
    let own_writes =
        || (call.history.writes.iter()).filter(|write| write.process == process && write.time < call.hold.called);
    let master = own_writes().next_back()?.node;
    let reign = call.reign(master, end)?;
    let in_use = own_writes()
        .find(|write| write.node == master && write.time >= reign.began)?
        .time;

    let is_beside =
        |other: &&Spell| other.condition == Condition::Master && other.node != master && other.ended > reign.began;
    let others = call.history.spells.iter().filter(is_beside);
    let is_newcomer = |other: &Spell| {
        call.restart_before(other.node, other.began) == Some(other.began)
            && (in_use + UPTIME_PRECISION..=end).contains(&other.began)
            && end < other.began + CERTAINLY_YOUNG
    };
    let has_no_rival = others.filter(|other| other.began <= end).all(is_newcomer);

    let since = in_use.saturating_sub(THREE_LOOKUPS);
    let is_listed = (call.answers(in_use, end).iter()).all(|(_, listed)| listed.contains(&master));
    let is_undisturbed = call.faults_between(master, since, end).next().is_none();
    (has_no_rival && is_listed && is_undisturbed).then(|| {
        Finding::violation(format!(
            "a master that has just started stops keeper {process} at {end:?}, which was there before"
        ))
    })
}
