//! A lost hold needs a cause in the history: the servers have lost it, or its renewals have met an outage.

use std::time::Duration;

use lockkeeper::LossReason;
use lockkeeper_redis_model::{Condition, Fault, FaultRecord, Host, Run, Spell};

use super::case::Case;
use super::splits::THREE_LOOKUPS;
use super::{Finding, Verdict, exceptions};
use crate::fixture::Setup;
use crate::search::calls::Hold;
use crate::search::scenario::Confirmation;

/// A hold survives any outage that is shorter than its lease divided by this number.
const SURVIVED_PART_OF_LEASE: u32 = 10;

/// When a replica fails, "a lease under 15 seconds can be lost".
const SURVIVES_A_PAUSE: Duration = Duration::from_secs(15);

/// The longest time that a keeper takes to follow a new master, and to check its holds there.
const TIME_TO_FOLLOW: Duration = THREE_LOOKUPS.saturating_add(exceptions::TIME_TO_CHECK);

/// For how long a restarted node of a cluster may refuse keys.
const CLUSTER_STARTUP: Duration = Duration::from_secs(2);

/// `None` if the hold was not lost, or for an ordinary cause.
pub(super) fn judge(case: &Case<'_>) -> Option<Finding> {
    let Hold {
        process, name, until, ..
    } = case.hold;
    let reason = case.hold.loss.as_ref()?;

    let verdict = match reason {
        LossReason::GoneOnServer => verdict_on_missing_lock(case)?,
        LossReason::DeadlinePassed | LossReason::RenewalFailed(_) if has_met_outage(case) => return None,
        _ => Verdict::Violation,
    };
    Some(Finding {
        verdict,
        what: format!("keeper {process} loses {name:?} at {until:?}: {reason}"),
    })
}

fn verdict_on_missing_lock(case: &Case<'_>) -> Option<Verdict> {
    let end = case.hold.until;
    // Without voters, an old master goes on granting locks that the new one lacks.
    let setup = case.scenario.setup;
    let granted = case.stored();
    let mut scripts = case
        .requests()
        .filter(|request| request.script_key().is_some() && (granted..=end).contains(&request.time));
    let is_other = |node| node != case.master_at(granted);
    let since = case.promotions(granted).last().map_or(granted, |latest| latest.time);
    let mut rivals = case.promotions(end).filter(|promotion| promotion.time >= since);
    let has_changed_masters = (setup.has_host_name() || setup == Setup::Proxy)
        && (rivals.any(|promotion| is_other(promotion.node)) || scripts.any(|script| is_other(script.node)));

    let had_the_lock = |run: &Run| {
        let was_promoted = case.promotions(run.started).any(|promotion| promotion.node == run.node);
        was_promoted
            || case
                .slot_moves()
                .any(|moved| (granted..run.started).contains(&moved.ended))
            || case.writes().any(|write| write.node == run.node)
    };
    if has_changed_masters || case.lossy_restarts(end).any(had_the_lock) {
        return None;
    }

    Some(exceptions::for_failover(case, end).into())
}

/// Whether the holder's last lease has seen a restart, a failover, or other trouble that was not brief.
fn has_met_outage(case: &Case<'_>) -> bool {
    let history = case.history;
    let end = case.hold.until;
    let start = end.saturating_sub(case.scenario.lease);
    let part = |began: Duration, ended: Duration| ended.min(end).saturating_sub(began.max(start));

    let faults = history.faults.iter().filter(|record| can_stop_renewals(case, record));
    let of_faults = faults.map(|record| part(record.began, record.ended.unwrap_or(end)));
    let of_restarts = history
        .runs
        .iter()
        .map(|run| part(run.started, run.loaded + CLUSTER_STARTUP));
    let copies = history
        .spells
        .iter()
        .filter(|spell| spell.condition == Condition::Synchronizing);
    let of_copies = copies.map(|spell| part(spell.began, spell.ended));
    let of_moves = history.slot_moves.iter().map(|moved| part(moved.began, moved.ended));
    let trouble: Duration = of_faults.chain(of_restarts).chain(of_copies).chain(of_moves).sum();

    // With `replicas=N`, nothing is renewed until the old master is a replica.
    let is_strict = case.scenario.confirmation == Confirmation::Strict;
    let latest = case.promotions(end).last();
    let has_failed_over = latest.is_some_and(|promotion| is_strict || promotion.time + TIME_TO_FOLLOW >= start);

    let master = latest.map_or(0, |promotion| promotion.node);
    let mut answers = case.answers(start.saturating_sub(TIME_TO_FOLLOW), end).into_iter();
    let is_misled = case.scenario.setup.has_host_name() && answers.any(|(_, answer)| answer != [master]);

    let is_absent = |spell: &Spell| {
        let is_replica = spell.node != case.master_at(end) && case.concerns(spell.node);
        spell.condition == Condition::Missing && is_replica && !part(spell.began, spell.ended).is_zero()
    };
    let has_paused = case.scenario.lease < SURVIVES_A_PAUSE && history.spells.iter().any(is_absent);
    has_failed_over || is_misled || has_paused || trouble >= case.scenario.lease / SURVIVED_PART_OF_LEASE
}

/// A keeper replaces silent and closed connections in time, and other keepers' faults do not concern it.
fn can_stop_renewals(case: &Case<'_>, record: &FaultRecord) -> bool {
    let matters = |side: &[Host]| {
        side.iter()
            .any(|host| *host == Host::Process(case.hold.process) || matches!(host, Host::Node(_)))
    };
    match &record.fault {
        Fault::Partition(_, one, other) => matters(one) && matters(other),
        Fault::SilentConnections(..) | Fault::ForbidsKeys(..) | Fault::ClosesIdle(..) | Fault::ResolverSays(..) => {
            false
        }
        _ => true,
    }
}
