//! Faults of the Redis back end that have no fix yet. All but the last two can give two holders with default settings.
//!
//! The documents excuse none of them. The oracle only recognizes them, so that the search can go on to find others.
//! A test expects the search to find each. Delete a fault here together with its fix.

use std::time::Duration;

use lockkeeper_redis_model::{Condition, Fault, History, NodeId, ProcessId, Reply, Request, Run, Write};

use super::case::{Case, Overlap, Split};
use super::exceptions::{CONNECT_INTERVAL, TIME_TO_CHECK, TIME_TO_FOLLOW, name_has_moved_back, split_behind};
use crate::fixture::{Setup, secs};
use crate::search::scenario::{Confirmation, Scenario};

/// How long a keeper takes a `WAIT` that has fallen short for the present.
const SHORTFALL_LASTS: Duration = secs(2);

/// How long the other sentinels take to hear of a failover.
const NEWS_TAKES: Duration = secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KnownFault {
    /// After a move of the name, a running keeper opens a connection before its third lookup, and skips the pause.
    SkipsThePause,
    /// A keeper has moved, its resolver turns stale, and it returns to the old master.
    ReturnsToOldMaster,
    /// The name alternates between both masters, and the keeper never follows.
    NameAlternates,
    /// The name moves back. Old keepers stay on the new master, while others use the old one.
    NameMovesBack,
    /// The name lists both masters.
    NameListsBoth,
    /// A keeper that has followed the name, and has no connection, misses the next move and uses the master it knows.
    NoLookupWithoutConnection,
    /// One connection of a keeper has reached the promoted master, and it goes on using its others to the old one.
    UsesBothMasters,
    /// A holder's call finds a restart, but its keeper does not check its holds. The old connections have fallen silent,
    /// or the crash has interrupted an earlier check.
    UncheckedAfterRestart,
    /// A cluster's node restarts empty at a new address, and gets no pause.
    NewAddressWithoutPause,
    /// Two short absences of a replica count as one long one, so that a master which is cut off grants.
    JoinedShortfalls,
    /// A cluster's node that restarts tells the voters that it has just heard from a master which is cut off. They then
    /// vouch for that master.
    GossipAfterRestart,
    /// Sentinels that have not heard of a failover vouch for the old master, and the keeper does not reach the one that
    /// has led it: that one is cut off, or one address for all of them leads to another.
    UnseenFailover,
    /// A cluster's master that knows no replica is frozen, and is replaced by the old master that has returned. When it
    /// thaws, it grants until it hears of that.
    DeposedWithoutReplica,
    /// A quorum's node has refused `INFO` in a handshake, and does not count for as long as that connection lives.
    RefusalOutlivesItsCause,
    /// A cluster's keeper keeps connections that it no longer uses: those for an `ASK`, or to a seed that has moved.
    UnusedConnectionsStay,
}

pub(super) fn for_overlap(overlap: &Overlap<'_>) -> Option<KnownFault> {
    if let Some(split) = split_behind(Setup::HostName, overlap) {
        return behind_host_name(&split, overlap);
    }

    let after_restart = overlap
        .restarts_of_granting_server()
        .find_map(|run| match run.has_moved {
            true => Some(KnownFault::NewAddressWithoutPause),
            false => (overlap.victim.was_silent(run) || has_interrupted_check(overlap.victim, run))
                .then_some(KnownFault::UncheckedAfterRestart),
        });
    after_restart.or_else(|| for_failover(overlap.victim, overlap.from))
}

/// Whether the crash before this run has come just after the holder's last script for its name.
fn has_interrupted_check(case: &Case<'_>, run: &Run) -> bool {
    let is_for_name = |request: &&Request| request.script_key() == Some(case.hold.name.as_bytes());
    let earlier = case
        .requests_to(run.node)
        .take_while(|request| request.time < run.started);
    earlier.filter(is_for_name).last().is_some_and(|last| {
        let mut faults = case.obstacles(run.node, last.time, last.time + TIME_TO_CHECK);
        faults.any(|record| matches!(record.fault, Fault::Down(..)))
    })
}

fn behind_host_name(split: &Split<'_>, overlap: &Overlap<'_>) -> Option<KnownFault> {
    // Earlier answers would not explain why the keeper has still not followed.
    let recently = overlap
        .until
        .saturating_sub(TIME_TO_FOLLOW + CONNECT_INTERVAL)
        .max(split.promoted);
    let answers = split.on_old.answers(recently, overlap.until);
    let lists_both = |answer: &[_]| answer.contains(&split.old_master) && answer.contains(&split.new_master);

    let lists_new = |(_, answer): &(_, &[_])| answer.contains(&split.new_master);
    let all_answers = split.on_old.answers(split.promoted, overlap.until);
    let mut later_answers = all_answers.iter().skip_while(|answer| !lists_new(answer));
    let has_turned_back = later_answers.any(|answer| !lists_new(answer)) && !answers.iter().all(lists_new);

    let reached_new = |case: &Case<'_>| case.handshakes(split.new_master).find(|time| *time >= split.promoted);
    let is_back = |since| (split.on_old.handshakes(split.old_master)).any(|time| since < time && time <= overlap.from);
    let is_early = |since| overlap.from < since + TIME_TO_FOLLOW;

    if answers.iter().any(|(_, answer)| lists_both(answer)) {
        Some(KnownFault::NameListsBoth)
    } else if reached_new(split.on_old).is_some_and(is_back) {
        Some(KnownFault::ReturnsToOldMaster)
    } else if has_led_back_steadily(split, overlap) {
        Some(KnownFault::NameMovesBack)
    } else if has_turned_back {
        Some(KnownFault::NameAlternates)
    } else if was_unconnected(split) {
        Some(KnownFault::NoLookupWithoutConnection)
    } else if reached_new(split.on_new).is_some_and(is_early) {
        Some(KnownFault::SkipsThePause)
    } else {
        (reached_new(split.on_old).is_some_and(|time| time < overlap.from)).then_some(KnownFault::UsesBothMasters)
    }
}

/// Whether the keeper's first act, long after the name had moved, was to connect to the old master.
fn was_unconnected(split: &Split<'_>) -> bool {
    let shown = split.on_old.first_shown(split.new_master, split.promoted);
    let first = split.on_old.requests().find(|request| request.time > shown);
    first
        .is_some_and(|first| first.is("HELLO") && first.node == split.old_master && first.time > shown + TIME_TO_FOLLOW)
}

/// Whether the name has led only back to the old master for longer than a keeper takes to follow it.
fn has_led_back_steadily(split: &Split<'_>, overlap: &Overlap<'_>) -> bool {
    let records = &split.on_old.history.name_records;
    let ends = records.iter().skip(1).map(|(since, _)| *since).chain([Duration::MAX]);
    records.iter().zip(ends).any(|((since, _), end)| {
        let is_steady = *since + TIME_TO_FOLLOW <= end.min(overlap.until) && overlap.from < end;
        is_steady && name_has_moved_back(split, *since)
    })
}

/// Why a failover before `end` may have lost a hold.
pub(super) fn for_failover(case: &Case<'_>, end: Duration) -> Option<KnownFault> {
    if has_joined_shortfalls(case, end) {
        Some(KnownFault::JoinedShortfalls)
    } else if follows_gossip(case, end) {
        Some(KnownFault::GossipAfterRestart)
    } else if is_from_deposed_master_without_replica(case) {
        Some(KnownFault::DeposedWithoutReplica)
    } else {
        follows_unseen_failover(case).then_some(KnownFault::UnseenFailover)
    }
}

fn is_from_deposed_master_without_replica(case: &Case<'_>) -> bool {
    let master = case.master_at(case.stored());
    let is_census = |request: &&Request| request.is("CLUSTER REPLICAS") && request.time <= case.hold.from;
    let census = case.requests_to(master).filter(is_census).last();
    let latest = case.promotions(case.stored()).last();
    census.is_some_and(|census| census.reply == Reply::Array(Vec::new()))
        && latest.is_some_and(|promotion| promotion.node != master)
}

/// Whether the old master has granted after a promotion, of which the holder could not learn from a sentinel.
fn follows_unseen_failover(case: &Case<'_>) -> bool {
    let granted = case.hold.from;
    let is_cut_off = |node| case.obstacles(node, granted, granted).next().is_some();
    let latest = case.promotions(granted).last();
    let master = case.master_at(granted);

    latest
        .filter(|promotion| promotion.node != master)
        .is_some_and(|promotion| {
            let mut isolations = case.history.spells_of(master, Condition::Isolated);
            let has_just_returned = isolations.any(|spell| (promotion.time..granted).contains(&spell.ended))
                && granted < promotion.time + NEWS_TAKES;
            (has_just_returned && case.scenario.setup == Setup::SentinelService)
                || (is_cut_off(promotion.node) && case.scenario.deployment.sentinels().any(is_cut_off))
        })
}

/// Whether a node has restarted between the isolation of the hold's master and the grant.
fn follows_gossip(case: &Case<'_>, end: Duration) -> bool {
    let granted = case.stored();
    let mut isolations = case.history.spells_of(case.master_at(granted), Condition::Isolated);
    let has_restart = |since| {
        case.history
            .runs
            .iter()
            .any(|run| (since..granted).contains(&run.loaded))
    };
    case.scenario.setup == Setup::Cluster
        && case.promotions(end).next().is_some()
        && isolations.any(|isolation| granted < isolation.ended && has_restart(isolation.began))
}

/// Whether the holder's keeper has seen a `WAIT` fall short just before the promoted replica's last absence began.
fn has_joined_shortfalls(case: &Case<'_>, end: Duration) -> bool {
    case.promotions(end).any(|promotion| {
        let absences = case.history.spells_of(promotion.node, Condition::Missing);
        let Some(last) = absences.filter(|absence| absence.began <= promotion.time).last() else {
            return false;
        };

        let just_before = last.began.saturating_sub(SHORTFALL_LASTS)..last.began + SHORTFALL_LASTS / 2;
        let waits = case
            .requests_to(case.master_at(case.hold.from))
            .filter(|request| request.is("WAIT"));
        let mut short = waits.filter(|wait| wait.reply == Reply::Integer(0));
        let is_written_soon = |write: &Write| (last.began..last.began + 2 * SHORTFALL_LASTS).contains(&write.time);
        case.scenario.confirmation == Confirmation::Default
            && case.writes().any(is_written_soon)
            && short.any(|wait| just_before.contains(&wait.time) && wait.time <= last.began)
    })
}

/// Why a keeper does not lock again after all faults.
pub(super) fn for_lockout(scenario: &Scenario, history: &History, process: ProcessId) -> Option<KnownFault> {
    let was_last_refused = |node| {
        let mut requests = history.requests.iter().rev();
        let last = requests.find(|request| (request.process, request.node) == (process, node) && request.is("INFO"));
        last.is_some_and(|request| matches!(request.reply, Reply::Error(_)))
    };
    let is_known = scenario.setup == Setup::Quorum && scenario.deployment.masters().any(was_last_refused);
    is_known.then_some(KnownFault::RefusalOutlivesItsCause)
}

/// Why an idle keeper has further sets of connections to a node.
pub(crate) fn for_more_connections(history: &History, process: ProcessId, node: NodeId) -> Option<KnownFault> {
    let mut requests = history.requests.iter();
    let has_asked = requests.any(|request| (request.process, request.node) == (process, node) && request.is("ASKING"));
    let has_moved = history.runs.iter().any(|run| run.node == node && run.has_moved);
    (has_asked || has_moved).then_some(KnownFault::UnusedConnectionsStay)
}
