//! Freeing a lock on all nodes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::ballot::{Ballot, CLOSED};
use super::round::Round;
use super::tally::Tally;
use super::{Members, nothing_there};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{Answer, ForceRelease, Lane, Release, Released, Reply, StepError, Target};
use crate::error::{Effect, NodeOutcome};

/// How long a release waits for an earlier one of the same owner that is on its way to the same node, instead of sending
/// another.
const IN_FLIGHT: Duration = Duration::from_millis(50);

/// How long slow nodes are waited for at least, once a majority has answered and the outcome depends on the others.
const PATIENCE: Duration = Duration::from_millis(250);

/// The time of a release that leaves something to be done.
const TOO_EARLY: u64 = 0;

/// Frees what this owner has, wherever that may be.
///
/// The answer is that of the first majority. The hold was *freed* if a majority of nodes freed it, counting earlier releases
/// of the same owner, and *not there* if a majority knew nothing of it. In between the others are waited for, but not for long:
/// this owner is in nobody's way on a majority, so those who come next must not wait for a node that is slow or dead.
/// An owner who never had a majority has nothing to be told but that the answers of a majority are in.
pub(super) async fn release(
    members: &Arc<Members>,
    lane: Lane,
    target: Arc<Target>,
    owner: Owner,
    until: Instant,
) -> Result<Answer, StepError> {
    let sent = members.now();
    let ballot = match members.ballots.known(&owner) {
        Some(ballot) => {
            ballot.give_up();
            in_flight(&ballot, members.nodes.len(), until).await;
            ballot
        }
        // Nobody asks for it here who has sent something; still it may be known there.
        None => Arc::new(Ballot::unknown(members.nodes.len())),
    };
    let asked: Vec<usize> = (0..members.nodes.len())
        .filter(|node| ballot.is_unknown() || !ballot.is_clean(*node))
        .collect();
    if asked.is_empty() {
        members.ballots.forget(&owner);
        return Ok(match freed(&ballot, members) {
            count if count >= members.needed => released(Released::Freed { receivers: 0 }, sent, CLOSED),
            _ => nothing_there(sent),
        });
    }

    let target = if ballot.is_counted() { target } else { quiet(&target) };
    let mut round = Round::new();
    for node in asked {
        let step = Release::new(&target, &owner);
        let release = release_there(Arc::clone(members), node, lane, step, Arc::clone(&ballot), until);
        round.ask(node, release);
    }
    let mut tally = Tally::new(members);
    for node in 0..members.nodes.len() {
        if ballot.freed(node) {
            tally.done(node);
        } else if ballot.is_clean(node) && !ballot.is_unknown() {
            tally.outcome(node, NodeOutcome::NotThere);
        }
    }
    let mut receivers = 0;
    let mut heard = false;
    // Nodes that have nothing of it any more, and may have freed it with a reply that was lost.
    let mut unclear = 0;
    let outcome = loop {
        let (done, not_there) = (tally.count(), tally.count_of(&NodeOutcome::NotThere));
        let is_certain = done >= members.needed || not_there >= members.needed;
        let is_settled = done + not_there + unclear >= members.needed;
        // Those that are clean without being asked say nothing of a hold by themselves.
        // Of an owner that is not known here only all of them together are the last word.
        let is_last = !ballot.is_unknown() || round.pending() == 0;
        if (is_certain && heard && is_last) || (!ballot.is_counted() && is_settled) {
            let freed = done >= members.needed || (!ballot.is_counted() && done > 0);
            break Some(freed_if(freed, receivers));
        }
        if is_settled {
            round.hurry(PATIENCE);
        }
        match round.next().await {
            Some((node, Ok(Released::Freed { receivers: told }))) => {
                heard = true;
                receivers = receivers.max(told);
                tally.done(node);
            }
            Some((node, Ok(Released::Unclear))) if !ballot.freed(node) => {
                heard = true;
                unclear += 1;
            }
            Some((node, Ok(_))) => {
                heard = true;
                // Freed by an earlier release of this owner, it stays freed.
                if !ballot.freed(node) {
                    tally.outcome(node, NodeOutcome::NotThere);
                }
            }
            Some((node, Err(error))) => tally.failed(node, &error),
            None if is_certain => break Some(freed_if(done >= members.needed, receivers)),
            None => break is_settled.then_some(Released::Unclear),
        }
    };
    let server_time = if ballot.is_all_clean() && !ballot.is_unknown() {
        members.ballots.forget(&owner);
        CLOSED
    } else if ballot.is_unknown() && round.pending() == 0 {
        CLOSED
    } else {
        TOO_EARLY
    };
    match outcome {
        Some(outcome) => Ok(released(outcome, sent, server_time)),
        None => Err(StepError {
            effect: Effect::Possible,
            ..tally.no_quorum()
        }),
    }
}

const fn released(released: Released, sent: crate::base::clock::Moment, server_time: u64) -> Answer {
    Answer {
        reply: Reply::Released(released),
        sent,
        server_time,
    }
}

const fn freed_if(freed: bool, receivers: u64) -> Released {
    if freed {
        Released::Freed { receivers }
    } else {
        Released::NotThere
    }
}

fn freed(ballot: &Ballot, members: &Members) -> usize {
    (0..members.nodes.len()).filter(|node| ballot.freed(*node)).count()
}

/// Waits for releases that are on their way, for a while.
async fn in_flight(ballot: &Ballot, nodes: usize, until: Instant) {
    let until = until.min(Instant::now() + IN_FLIGHT);
    loop {
        let mut answers = pin!(ballot.answers().notified());
        answers.as_mut().enable();
        if !(0..nodes).any(|node| ballot.is_being_released(node)) || timeout_at(until, answers).await.is_err() {
            return;
        }
    }
}

/// The same with a channel on which nobody listens: a record that never was part of a hold is taken back in silence, since
/// those who wait would be called to a lock that somebody holds.
fn quiet(target: &Target) -> Arc<Target> {
    Arc::new(silenced(target))
}

fn silenced(target: &Target) -> Target {
    Target {
        channel: Name::prefixed(&target.name, "lockkeeper_quiet").into(),
        members: target.members.iter().map(silenced).collect(),
        ..Target::new(target.spec, target.name.clone())
    }
}

async fn release_there(
    members: Arc<Members>,
    node: usize,
    lane: Lane,
    step: Release,
    ballot: Arc<Ballot>,
    until: Instant,
) -> Result<Released, StepError> {
    let releasing = ballot.releasing(node);
    let answer = members.nodes[node].ask(lane, step, until).await?;
    releasing.answered(matches!(answer.reply, Released::Freed { .. }), answer.server_time);
    Ok(answer.reply)
}

/// Frees it on every node, whoever holds it there. A majority must have answered.
pub(super) async fn force_release(
    members: &Arc<Members>,
    lane: Lane,
    step: ForceRelease,
    until: Instant,
) -> Result<Answer, StepError> {
    let sent = members.now();
    let mut round = Round::new();
    for node in 0..members.nodes.len() {
        let (members, step) = (Arc::clone(members), step.clone());
        round.ask(node, async move {
            let answer = members.nodes[node].ask(lane, step, until).await?;
            Ok(answer.reply)
        });
    }
    let freed = round.of_majority(members, IN_FLIGHT).await?;
    Ok(Answer {
        reply: Reply::ForceReleased(freed.contains(&Some(true))),
        sent,
        server_time: 0,
    })
}
