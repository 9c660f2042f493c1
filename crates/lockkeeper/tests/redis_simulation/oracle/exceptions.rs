//! The histories in which the documents allow two holders. Each is one predicate, as narrow as its sentence.
//!
//! The sentences are in the guide's chapter `failover.md`, unless a comment names another page.

use std::time::Duration;

use lockkeeper_redis_model::{Condition, Fault, History, NodeId, Promotion, Reply, Request, Run, Spell, Write};

use super::case::{Case, Overlap};
use super::splits::for_split;
use crate::fixture::story::is_handshake;
use crate::fixture::{Setup, ms, secs};
use crate::search::scenario::{Confirmation, Scenario};

/// How long a keeper that has reached a server takes to check its holds there.
pub(super) const TIME_TO_CHECK: Duration = secs(1);

/// For how long after a fault a keeper may still wait with its next attempt to connect.
pub(super) const CONNECT_INTERVAL: Duration = secs(5);

/// For how long after a server is ready a new process can overlap: the pause, and the two seconds in which a cluster's
/// master refuses keys.
const NEW_PROCESS_AFTER_RESTART: Duration = secs(4);

/// A keeper works without confirmation for this long after a refusal.
const REFUSAL_LAPSES_AFTER: Duration = secs(31);

/// The voters excuse no replica that has been missing for less.
const SHORTEST_EXCUSED_ABSENCE: Duration = secs(2);

/// For this long a keeper may wait for the voters, and so have no `WAIT` under way.
const ONE_POLL: Duration = ms(500);

/// For how long the voters' last contact with a master, and a keeper's poll of them, may still count.
const VOUCHING_LASTS: Duration = secs(4);

/// How long the other sentinels take to hear of a failover.
const NEWS_TAKES: Duration = secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exception {
    /// "A failover happens, and a keeper does not wait for replicas."
    FailoverWithoutConfirmation,
    /// "A failover happens while a replica is excused, or has just returned."
    FailoverToExcusedReplica,
    /// "That includes a promotion of which the reachable sentinels have not heard."
    FailoverUnknownToVoters,
    /// It also includes "the promotion of a replica that a cluster's master does not know yet".
    FailoverToUnknownReplica,
    /// "A node restarts without its latest writes, and is still the master or is promoted. The others then drop those
    /// writes too."
    FailoverAfterLossyRestart,
    /// "A shard fails over during a move."
    FailoverDuringSlotMove,
    /// After a restart, holders can overlap if "the old holder is cut off".
    HolderCutOffFromRestart,
    /// After a restart, an idle holder whose connections stay open "learns of its loss only at its next renewal".
    IdleHolderOnSilentConnection,
    /// After a restart, holders can overlap if "the new holder's process starts during the pause".
    NewProcessAfterRestart,
    /// They also can if "the lock's slot moves during the pause".
    SlotMovesAfterRestart,
    /// "A server restarts or is replaced, and the keeper cannot detect that": `INFO` is refused.
    ServerDoesNotTell,
    /// The same row: the replication ids do not show which of two masters was promoted, as after a restart of one.
    /// It does not cover a name that lists both.
    MastersLookUnrelated,
    /// "A keeper stays there until its resolver lists the new master."
    LaggingResolver,
    /// "A new process locks wherever the name leads", until it or the other keeper has noticed.
    NewProcessAfterMove,
    /// The same row: it stays until "it can reach that master".
    HolderCutOffFromNewMaster,
    /// Behind a proxy, "a keeper stays there until one of its new connections reaches the new master".
    ProxyKeepsItsAddress,
    /// `detached_holds.md`: "If the server loses a write, a hold can come back": here in a restart.
    ReleaseLostInRestart,
    /// The same, while an old master that no voters watch goes on beside a promoted one.
    ReleaseOnOneOfTwoMasters,
    /// A read finds a held lock free, because a server has lost it, or there is another master that has never had it.
    ReadAfterLoss,
    /// "A replica's data can be stale", and inspections may use it.
    ReadOnReplica,
    /// `fencing.md`: "Any loss of data breaks" the order of tokens, and so does "an old master that still grants".
    TokenAfterLoss,
    /// A keeper cannot find a cluster once every address in its URL has changed. This is an outage, not an overlap.
    NoSeedIsLeft,
}

type Predicate = fn(&Overlap<'_>) -> bool;

const FOR_OVERLAPS: [(Exception, Predicate); 5] = [
    (Exception::HolderCutOffFromRestart, holder_is_cut_off_from_restart),
    (
        Exception::IdleHolderOnSilentConnection,
        idle_holder_has_silent_connections,
    ),
    (Exception::NewProcessAfterRestart, process_is_new_after_restart),
    (Exception::SlotMovesAfterRestart, slot_moves_after_restart),
    (Exception::ServerDoesNotTell, server_does_not_tell),
];

pub(super) fn for_overlap(overlap: &Overlap<'_>) -> Option<Exception> {
    let applying = FOR_OVERLAPS.iter().find(|(_, applies)| applies(overlap));
    let applying = applying.map(|(exception, _)| *exception);
    (for_failover(overlap.victim, overlap.from).or(applying)).or_else(|| for_split(overlap))
}

/// Why a failover before `end` may have lost a hold.
pub(super) fn for_failover(case: &Case<'_>, end: Duration) -> Option<Exception> {
    let has_survived = |promotion: &Promotion| {
        let ongoing = case.slot_moves().filter(|moved| moved.began <= promotion.time);
        let settled = ongoing.map(|moved| moved.ended).fold(promotion.time, Ord::max);
        let mut writes = case.writes().filter(|write| write.node == promotion.node);
        writes.any(|write| (settled..end).contains(&write.time))
    };
    case.promotions(end)
        .filter(|promotion| !has_survived(promotion))
        .find_map(|promotion| {
            let has_spread_loss = |run: &Run| run.node == promotion.node || run.node == case.master_at(run.started);
            if is_unconfirmed(case, promotion, end) {
                Some(Exception::FailoverWithoutConfirmation)
            } else if was_excused(case, promotion) {
                Some(Exception::FailoverToExcusedReplica)
            } else if case.lossy_restarts(promotion.time).any(has_spread_loss) {
                Some(Exception::FailoverAfterLossyRestart)
            } else if was_unknown_to_voters(case, promotion) {
                Some(Exception::FailoverUnknownToVoters)
            } else if was_unknown_to_master(case, promotion) {
                Some(Exception::FailoverToUnknownReplica)
            } else {
                follows_slot_move(case, promotion).then_some(Exception::FailoverDuringSlotMove)
            }
        })
}

/// Tokens come from the servers' clocks, which agree. So only a grant that is older than an earlier one may be lower.
pub(super) fn for_token(first: &Case<'_>, second: &Case<'_>) -> Option<Exception> {
    let [one, other] = [first, second].map(|case| case.master_at(case.hold.from));
    let has_lost_data = second.lossy_restarts(second.hold.from).next().is_some()
        || first.lossy_restarts(second.hold.from).next().is_some();
    let is_older = second.stored() <= first.hold.from;
    (is_older && (one != other || has_lost_data)).then_some(Exception::TokenAfterLoss)
}

pub(super) fn for_lockout(scenario: &Scenario, history: &History) -> Option<Exception> {
    let has_moved = |node| history.runs.iter().any(|run| run.node == node && run.has_moved);
    (scenario.deployment.masters().all(has_moved)).then_some(Exception::NoSeedIsLeft)
}

// Failovers.

fn is_unconfirmed(case: &Case<'_>, promotion: &Promotion, end: Duration) -> bool {
    let since = case.stored().saturating_sub(REFUSAL_LAPSES_AFTER);
    let does_not_wait = case.scenario.confirmation == Confirmation::Off || case.was_refused("WAIT", since, end);
    does_not_wait && case.writes().any(|write| write.node != promotion.node)
}

/// Whether a master has written the hold while its keeper had good reason to do without the promoted replica.
fn was_excused(case: &Case<'_>, promotion: &Promotion) -> bool {
    let has_voters = case.scenario.setup.has_voters();
    // Without voters, the old master's later writes are a matter of following the host name.
    let last_write = promotion.time + if has_voters { VOUCHING_LASTS } else { Duration::ZERO };
    let absences = noticed_absences(case, promotion.node);

    let mut absences = absences.iter().filter(|absence| absence.began < promotion.time);
    case.scenario.confirmation == Confirmation::Default
        && absences.any(|absence| {
            let is_during = |time| (absence.began.saturating_sub(ms(5))..=last_write).contains(&time);
            let mut writes = case
                .writes()
                .filter(|write| write.node != promotion.node && is_during(write.time));
            writes.any(|write| {
                let was_heard = voters_could_excuse(case, absence, write.node, promotion)
                    || was_silent_before_isolation(case, write);
                let is_excusable = !has_voters || (was_heard && has_polled(case, write));
                is_excusable && !has_confirmed_since(case, absence, write.node, write.time)
            })
        })
}

/// A replica's absences. One goes on across a return that a keeper can miss, as the replica "has just returned".
fn noticed_absences(case: &Case<'_>, replica: NodeId) -> Vec<Spell> {
    let mut absences: Vec<Spell> = Vec::new();
    for spell in case.history.spells_of(replica, Condition::Missing) {
        match absences.last_mut() {
            Some(last) if spell.began.saturating_sub(last.ended) < ONE_POLL => last.ended = spell.ended,
            _ => absences.push(*spell),
        }
    }
    absences
}

/// The keeper's requests whose replies can have decided whether a write counts.
fn requests_around<'a>(case: &Case<'a>, write: &Write) -> impl Iterator<Item = &'a Request> + use<'a> {
    let is_grant = write.time <= case.hold.from;
    let counted = if is_grant {
        case.hold.from
    } else {
        write.time + VOUCHING_LASTS
    };
    let window = write.time.saturating_sub(VOUCHING_LASTS)..=counted;
    case.requests().filter(move |request| window.contains(&request.time))
}

/// Whether the keeper has asked a voter, or a cluster's master has known no replica.
fn has_polled(case: &Case<'_>, write: &Write) -> bool {
    requests_around(case, write).any(|request| {
        let knows_none = request.is("CLUSTER REPLICAS") && request.reply == Reply::Array(Vec::new());
        request.is("SENTINEL MASTER") || request.is("CLUSTER NODES") || (knows_none && request.node == write.node)
    })
}

/// Whether the master has had no acknowledgement since before it was cut off. A link that returns only for a moment
/// need not carry one.
fn was_silent_before_isolation(case: &Case<'_>, write: &Write) -> bool {
    requests_around(case, write).any(|request| {
        let Reply::Text(info) = &request.reply else {
            return false;
        };
        let lags = info.lines().filter_map(|line| line.split_once("lag=")?.1.parse().ok());
        let Some(lag) = lags.min().map(secs).filter(|lag| *lag > SHORTEST_EXCUSED_ABSENCE) else {
            return false;
        };

        let missed = request.time.saturating_sub(lag) + SHORTEST_EXCUSED_ABSENCE;
        let mut isolations = case.history.spells_of(write.node, Condition::Isolated);
        request.node == write.node && !isolations.any(|spell| spell.began <= missed && spell.ended >= request.time)
    })
}

/// A keeper "excuses a replica only if the voters have heard from the master since that replica went missing".
fn voters_could_excuse(case: &Case<'_>, absence: &Spell, master: NodeId, promotion: &Promotion) -> bool {
    let end = absence.ended.min(promotion.time);
    let mut full_copies = case.history.spells_of(absence.node, Condition::Synchronizing);
    if full_copies.any(|copy| (absence.began..=end).contains(&copy.began)) {
        return true;
    }

    let contact_from = absence.began + SHORTEST_EXCUSED_ABSENCE / 2;
    let mut isolations = case.history.spells_of(master, Condition::Isolated);
    let was_never_heard = isolations.any(|spell| spell.began <= contact_from && spell.ended >= end);
    end - absence.began >= SHORTEST_EXCUSED_ABSENCE && !was_never_heard
}

/// "A replica is required again once it confirms within 200 ms."
fn has_confirmed_since(case: &Case<'_>, absence: &Spell, master: NodeId, before: Duration) -> bool {
    let by_all = Reply::Integer(case.scenario.deployment.replicas.try_into().unwrap());
    let mut waits = case.requests_to(master).filter(|request| request.is("WAIT"));
    waits.any(|wait| absence.ended < wait.time && wait.time < before && wait.reply == by_all)
}

/// Whether another master has written the hold after the promotion, while the keeper could hear of that from no sentinel.
fn was_unknown_to_voters(case: &Case<'_>, promotion: &Promotion) -> bool {
    let sentinels = case.scenario.deployment.sentinels();
    let is_one_address = case.scenario.setup == Setup::SentinelService;
    let was_unheard = |write: &Write| {
        let is_cut_off = |node| case.faults_between(node, promotion.time, write.time).next().is_some();
        let is_news = is_one_address && write.time < promotion.time + NEWS_TAKES;
        has_polled(case, write) && (is_news || sentinels.clone().any(is_cut_off))
    };

    let is_later_elsewhere = |write: &&Write| write.node != promotion.node && write.time > promotion.time;
    case.scenario.confirmation == Confirmation::Default
        && !sentinels.is_empty()
        && case.writes().filter(is_later_elsewhere).any(was_unheard)
}

/// Whether a deposed master of a cluster has granted the hold while it knew no replica.
fn was_unknown_to_master(case: &Case<'_>, promotion: &Promotion) -> bool {
    let master = case.master_at(case.stored());
    let is_census = |request: &&Request| request.is("CLUSTER REPLICAS") && request.time <= case.hold.from;
    let census = case.requests_to(master).filter(is_census).last();
    census.is_some_and(|census| census.reply == Reply::Array(Vec::new()))
        && promotion.node != master
        && promotion.time <= case.stored()
}

/// "Let no shard fail over until its replicas have" a slot: the promoted one was not in step at the end of its move.
fn follows_slot_move(case: &Case<'_>, promotion: &Promotion) -> bool {
    case.slot_moves().any(|moved| {
        let settled = moved.ended + TIME_TO_CHECK;
        let mut absences = case.history.spells_of(promotion.node, Condition::Missing);
        let has_missed_it = absences.any(|absence| absence.began <= settled && absence.ended >= promotion.time);
        moved.began <= promotion.time && (has_missed_it || promotion.time <= settled)
    })
}

// Restarts.

fn holder_is_cut_off_from_restart(overlap: &Overlap<'_>) -> bool {
    overlap.restarts_of_granting_server().any(|run| {
        let since = run.started.saturating_sub(CONNECT_INTERVAL);
        // Only the other nodes of a cluster can tell a new address.
        let servers = overlap.victim.scenario.deployment.servers();
        let needed = servers
            .filter(|node| *node == run.node || (run.has_moved && overlap.victim.scenario.setup == Setup::Cluster));
        let mut obstacles = needed.flat_map(|node| overlap.victim.obstacles(node, since, overlap.until));
        let is_cut_off = obstacles.any(|record| !matches!(record.fault, Fault::Down(..)) || record.began > run.started);

        let mut answers = overlap.victim.answers(run.started, overlap.until).into_iter();
        let is_misled =
            overlap.victim.scenario.setup.has_host_name() && answers.any(|(_, answer)| answer != [run.node]);

        let could_check = |time| {
            let checked = time + TIME_TO_CHECK;
            let listed = overlap
                .victim
                .history
                .answer_of_resolver(overlap.victim.hold.process, time);
            let is_stranger = is_misled && !listed.contains(&run.node);
            !is_stranger
                && checked < overlap.until
                && overlap.victim.obstacles(run.node, time, checked).next().is_none()
        };
        let mut handshakes = overlap.victim.handshakes(run.node);
        (is_cut_off || is_misled) && !handshakes.any(|time| time >= run.loaded && could_check(time))
    })
}

fn idle_holder_has_silent_connections(overlap: &Overlap<'_>) -> bool {
    overlap.restarts_of_granting_server().any(|run| {
        let mut handshakes = overlap.victim.handshakes(run.node);
        let could_check = |connected| {
            let ready = ready_from(overlap, run, connected);
            let checked = ready + TIME_TO_CHECK;
            // The server can fail again before it has become ready.
            let mut obstacles = overlap.victim.obstacles(run.node, ready, checked);
            checked < overlap.until && (connected < overlap.from || obstacles.next().is_none())
        };
        let has_found_restart = handshakes.any(|time| run.started <= time && could_check(time));
        (overlap.victim.was_silent(run) || has_missed_change_of_node(overlap.victim, run)) && !has_found_restart
    })
}

/// Whether a failover or a move has taken the lock to the restarted node, and the holder has not written it there.
fn has_missed_change_of_node(case: &Case<'_>, run: &Run) -> bool {
    case.scenario.setup == Setup::Cluster && case.master_at(run.started) != run.node
}

/// Until when the server has served no script of a holder that has `connected` only during the overlap.
fn ready_from(overlap: &Overlap<'_>, run: &Run, connected: Duration) -> Duration {
    if connected < overlap.from {
        return connected;
    }

    let is_not_ready = |request: &&Request| match &request.reply {
        Reply::Error(error) => error.starts_with("CLUSTERDOWN") || error.starts_with("LOADING"),
        _ => false,
    };
    let is_served = |request: &&Request| request.script_key().is_some() && !matches!(request.reply, Reply::Error(_));
    let requests =
        (overlap.victim.requests_to(run.node)).filter(|request| (connected..overlap.until).contains(&request.time));
    let refusals = requests.take_while(|request| !is_served(request)).filter(is_not_ready);
    refusals.last().map_or(connected, |request| request.time)
}

fn process_is_new_after_restart(overlap: &Overlap<'_>) -> bool {
    overlap.restarts_of_granting_server().any(|run| {
        // The server may have restarted again before the holder could check.
        let is_later = |later: &&Run| later.node == run.node && later.started <= overlap.from;
        let run = overlap.victim.history.runs.iter().rfind(is_later).unwrap_or(run);
        let is_new = overlap.rival.handshakes(run.node).all(|time| time >= run.started);
        is_new && overlap.until <= run.loaded + NEW_PROCESS_AFTER_RESTART
    })
}

fn slot_moves_after_restart(overlap: &Overlap<'_>) -> bool {
    overlap
        .restarts_of_granting_server()
        .any(|run| run.node != overlap.granting_server() && overlap.until <= run.loaded + NEW_PROCESS_AFTER_RESTART)
}

fn server_does_not_tell(overlap: &Overlap<'_>) -> bool {
    let moves = overlap
        .split()
        .filter(|_| !overlap.victim.scenario.setup.has_voters())
        .map(|split| split.promoted);
    let restarts = overlap.restarts_of_granting_server().map(|run| run.started);
    let was_not_told = |case: &Case<'_>, change| {
        let before = case
            .requests()
            .filter(|request| is_handshake(request) && request.time < change);
        case.was_refused("INFO", before.last().map_or(change, |last| last.time), overlap.until)
    };
    (restarts.chain(moves)).any(|change| was_not_told(overlap.victim, change) || was_not_told(overlap.rival, change))
}
