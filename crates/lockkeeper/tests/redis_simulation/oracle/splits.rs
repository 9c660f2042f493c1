//! The histories in which the documents allow two holders on different masters, behind one host name or address.

use std::time::Duration;

use lockkeeper_redis_model::{Fault, NodeId, Promotion, Reply, Run};

use super::case::{Case, Overlap, Split};
use super::exceptions::{CONNECT_INTERVAL, Exception, TIME_TO_CHECK};
use crate::fixture::{Setup, ms, secs};
use crate::search::scenario::Confirmation;

/// A keeper "looks its host name up every two seconds".
const ONE_LOOKUP: Duration = ms(2_200);

/// The time for "three lookups".
pub(super) const THREE_LOOKUPS: Duration = ms(6_200);

/// The time from a new process's lookup to its first request.
const A_MOMENT: Duration = ms(1_500);

/// "A master that has been up for under a minute costs no hold."
const YOUNG: Duration = secs(61);

/// A keeper "pauses its acquires for four seconds".
const PAUSE: Duration = secs(4);

/// A master is gone once it "has not replied for 15 seconds". The keeper sees that only at its lookups.
const GONE_AFTER: Duration = secs(13);

pub(super) fn for_split(overlap: &Overlap<'_>) -> Option<Exception> {
    let split = overlap.split()?;
    // The keeper then has to check its holds.
    let end = overlap.until.saturating_sub(TIME_TO_CHECK);
    match overlap.victim.scenario.setup {
        Setup::Proxy => proxy_hides_the_move(&split, end).then_some(Exception::ProxyKeepsItsAddress),
        setup if !setup.has_host_name() => None,
        _ if are_related(&split, overlap.from) && are_related(&split, end) => behind_host_name(&split, end),
        _ if have_settled(&split, end) || has_ignored_a_rival(&split, end) => None,
        _ => Some(Exception::MastersLookUnrelated),
    }
}

/// Whether the replication ids and the statistics show that the new master was promoted from the old one.
fn are_related(split: &Split<'_>, time: Duration) -> bool {
    let history = split.on_old.history;
    let id = |node, name: &str| {
        let requests = history.requests.iter().take_while(|request| request.time <= time);
        let replies = requests.filter(|request| request.node == node && request.is("INFO replication"));
        let ids = replies.filter_map(|request| match &request.reply {
            Reply::Text(info) => info.lines().find_map(|line| line.strip_prefix(name)),
            _ => None,
        });
        ids.last()
    };
    let was_promoted = id(split.new_master, "master_replid2:");
    let restarted = split.on_new.restart_before(split.new_master, time);
    let is_evident = |promotion: &Promotion| promotion.time == split.promoted && promotion.has_followed;
    was_promoted.is_some()
        && was_promoted == id(split.old_master, "master_replid:")
        && restarted < Some(split.promoted)
        && history.promotions.iter().any(is_evident)
}

/// Whether the keeper's name has listed both `masters` from `start` to `end`, and it could ask all listed servers.
pub(super) fn has_seen_both(case: &Case<'_>, masters: [NodeId; 2], start: Duration, end: Duration) -> bool {
    // Any listed server that is silent delays the comparison.
    let sees_both = |time| {
        let listed = case.history.answer_of_resolver(case.hold.process, time);
        let is_reachable = |node: &NodeId| {
            case.faults_between(*node, time, time + STEP).next().is_none() && !may_hang(case, *node, time)
        };
        masters.iter().all(|master| listed.contains(master)) && listed.iter().all(is_reachable)
    };
    let is_starting = |run: &Run| masters.contains(&run.node) && run.started <= end && start <= run.loaded;

    last_stretch(start, end, end.saturating_sub(start + STEP), sees_both) >= Some(end.saturating_sub(STEP))
        && !case.history.runs.iter().any(is_starting)
        && !case.was_refused("INFO", Duration::ZERO, end)
}

/// Since when a keeper must have seen a second master, if it is to use neither at `time`.
pub(super) fn in_time_for(case: &Case<'_>, time: Duration) -> Duration {
    (time.saturating_sub(2 * ONE_LOOKUP)).max(case.first_contact().saturating_sub(A_MOMENT))
}

/// A keeper "that has used its master since before the other one started" goes on during that one's first minute.
pub(super) fn may_go_on(case: &Case<'_>, [own, rival]: [NodeId; 2], time: Duration) -> bool {
    let met = case.first_question_to(own, case.restart_before(own, time).unwrap_or_default());
    (case.restart_before(rival, time)).is_some_and(|started| met < started && time < started + YOUNG + ONE_LOOKUP)
}

/// Whether a keeper that could not order the two masters has acquired or kept its lock, although its name listed both.
fn has_ignored_a_rival(split: &Split<'_>, end: Duration) -> bool {
    let ignores = |case: &Case<'_>, masters @ [_, rival]: [NodeId; 2]| {
        let has_seen_both = |start, end| start >= split.promoted && has_seen_both(case, masters, start, end);

        let granted = case.stored();
        let has_acquired = has_seen_both(in_time_for(case, granted), granted) && !may_go_on(case, masters, granted);
        let could_give_up = end.saturating_sub(THREE_LOOKUPS + ONE_LOOKUP).max(granted);
        let has_kept = could_give_up > granted && uptime(case, rival, could_give_up) > YOUNG;
        has_acquired || (has_kept && has_seen_both(could_give_up, end))
    };

    // A keeper on the new master may remember what the ids have once shown.
    let arrival = split.on_new.first_contact();
    let knows_nothing = arrival >= split.promoted && !are_related(split, arrival + ONE_LOOKUP);
    let (old, new) = (split.old_master, split.new_master);
    ignores(split.on_old, [old, new]) || (knows_nothing && ignores(split.on_new, [new, old]))
}

fn uptime(case: &Case<'_>, server: NodeId, time: Duration) -> Duration {
    let restarted = case.restart_before(server, time);
    restarted.map_or(case.scenario.deployment.uptime + time, |started| time - started)
}

/// Only for as long as neither keeper could know better.
fn behind_host_name(split: &Split<'_>, end: Duration) -> Option<Exception> {
    let &Split {
        on_old,
        on_new,
        old_master,
        new_master,
        promoted,
    } = split;
    let is_cut_off = |time| on_old.obstacles(new_master, time, time).next().is_some();
    let was_gone = last_stretch(promoted, end, GONE_AFTER, is_cut_off);

    let lists_new = |answer: &[_]| answer.contains(&new_master);
    let could_follow = last_sight(
        on_old,
        new_master,
        lists_new,
        ONE_LOOKUP,
        was_gone.unwrap_or(promoted),
        end,
    );

    let moved = on_new.first_question_to(new_master, promoted);
    let leads_back = |answer: &[_]| answer.contains(&old_master) && !lists_new(answer);
    let could_give_up = last_sight(on_new, old_master, leads_back, THREE_LOOKUPS, moved, end);

    let has_moved = on_new.first_question_to(old_master, Duration::ZERO) < promoted;
    let has_skipped_pause = has_moved && (moved..moved + PAUSE).contains(&on_new.stored());
    if could_follow.is_some() || could_give_up > Some(on_new.hold.from) || has_skipped_pause {
        None
    } else if on_old.obstacles(new_master, promoted, end).next().is_some() {
        Some(Exception::HolderCutOffFromNewMaster)
    } else if on_old.first_contact().max(on_new.first_contact()) >= promoted {
        Some(Exception::NewProcessAfterMove)
    } else {
        Some(Exception::LaggingResolver)
    }
}

/// Whether both keepers have just had three lookups that list only the new master, after any restart of it.
fn have_settled(split: &Split<'_>, end: Duration) -> bool {
    let only_new = |answer: &[_]| answer == [split.new_master];
    let start = end.saturating_sub(THREE_LOOKUPS + ONE_LOOKUP).max(split.promoted);
    [split.on_old, split.on_new].iter().all(|case| {
        last_sight(
            case,
            split.new_master,
            only_new,
            THREE_LOOKUPS + ONE_LOOKUP / 2,
            start,
            end,
        )
        .is_some()
    })
}

/// Only until the keeper could check its holds on the promoted master. Without confirmation, it cannot keep its ids up to date.
fn proxy_hides_the_move(split: &Split<'_>, end: Duration) -> bool {
    let case = split.on_old;
    let could_check = |time| {
        case.obstacles(split.new_master, time, time + TIME_TO_CHECK)
            .next()
            .is_none()
    };
    let mut handshakes = case.handshakes(split.new_master);
    let has_reached = handshakes.any(|time| (split.promoted..=end).contains(&time) && could_check(time));
    let is_unconfirmed = case.scenario.confirmation == Confirmation::Off;
    !has_reached || is_unconfirmed || !are_related(split, end)
}

/// The latest moment at which the keeper's resolver has given such answers for `length`, while it could reach `server`.
fn last_sight(
    case: &Case<'_>,
    server: NodeId,
    is_wanted: impl Fn(&[NodeId]) -> bool,
    length: Duration,
    start: Duration,
    end: Duration,
) -> Option<Duration> {
    last_stretch(start.max(case.first_contact()), end, length, |time| {
        is_wanted(case.history.answer_of_resolver(case.hold.process, time))
            && case.obstacles(server, time, time + STEP).next().is_none()
            && !may_hang(case, server, time)
    })
}

/// "If an attempt to reach a server hangs, the next follows after five seconds."
fn may_hang(case: &Case<'_>, server: NodeId, time: Duration) -> bool {
    let mut recent = case.obstacles(server, time.saturating_sub(CONNECT_INTERVAL), time);
    recent.any(|record| matches!(record.fault, Fault::SilentConnections(..)) && time < record.began + CONNECT_INTERVAL)
}

const STEP: Duration = ms(10);

/// The latest moment from `start` to `end` at which a condition has held for `length`.
fn last_stretch(
    start: Duration,
    end: Duration,
    length: Duration,
    holds: impl Fn(Duration) -> bool,
) -> Option<Duration> {
    let moments = (0..).map(|steps| start + STEP * steps).take_while(|time| *time <= end);
    let mut since = start;
    let has_lasted = |time: &Duration| {
        if !holds(*time) {
            since = *time;
        }
        *time >= since + length
    };
    moments.filter(has_lasted).last()
}
