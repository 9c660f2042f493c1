//! Lengthening holds by a majority, and giving nodes that lost a hold their record again.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Members;
use super::acquire::give_again;
use super::ballot::{Ballot, OPEN};
use super::round::Round;
use super::tally::Tally;
use crate::engine::{Acquire, Answer, Lane, Renew, Renewed, Reply, StepError};
use crate::error::{Effect, NodeOutcome};

/// How long slow nodes are waited for at least, once some holds are certain and others are not.
const GRACE: Duration = Duration::from_millis(10);

/// One node's word on each entry.
type Told = Result<Vec<Result<Renewed, StepError>>, StepError>;

pub(super) async fn renew(
    members: &Arc<Members>,
    lane: Lane,
    entries: Vec<Renew>,
    until: Instant,
) -> Result<Answer, StepError> {
    let sent = members.now();
    let nodes = members.nodes.len();
    let ballots: Vec<Arc<Ballot>> = entries
        .iter()
        .map(|entry| {
            members.note_lease(entry.lease);
            drop(entry.requests.sending(sent, OPEN));
            members.ballots.of(&entry.owner, &entry.requests, nodes)
        })
        .collect();
    let mut round = Round::new();
    for node in 0..nodes {
        let entries = entries.iter().zip(&ballots).map(|(entry, ballot)| Renew {
            requests: Arc::clone(ballot.requests(node)),
            ..entry.clone()
        });
        round.ask(
            node,
            renew_there(
                Arc::clone(members),
                node,
                lane,
                entries.collect(),
                ballots.clone(),
                until,
            ),
        );
    }

    let mut tallies: Vec<Tally<'_>> = entries.iter().map(|_| Tally::new(members)).collect();
    let mut gone = Vec::new();
    while tallies.iter().any(|tally| verdict(tally).is_none()) {
        let Some((node, told)) = round.next().await else { break };
        gone.extend(take(&mut tallies, node, &told).map(|entry| (node, entry)));
        // A hold that is certain must not wait long for one that is not, which is asked for again.
        if tallies.iter().any(|tally| verdict(tally).is_some()) {
            round.hurry(GRACE);
        }
    }
    let verdicts: Vec<Option<Renewed>> = tallies.iter().map(verdict).collect();
    let results = tallies.into_iter().zip(&verdicts).map(|(tally, verdict)| {
        verdict.ok_or_else(|| StepError {
            effect: Effect::Possible,
            ..tally.no_quorum()
        })
    });
    let answer = Answer {
        reply: Reply::Renewed(results.collect()),
        sent,
        server_time: 0,
    };
    mend(members, lane, entries, ballots, &verdicts, gone, round);
    Ok(answer)
}

/// What a majority says, if it agrees.
fn verdict(tally: &Tally<'_>) -> Option<Renewed> {
    if tally.count() >= tally.needed() {
        Some(Renewed::Held)
    } else if tally.count_of(&NodeOutcome::NotThere) >= tally.needed() {
        Some(Renewed::Gone)
    } else {
        None
    }
}

/// Takes in what a node said; tells the entries of which it has no record.
fn take(tallies: &mut [Tally<'_>], node: usize, told: &Told) -> impl Iterator<Item = usize> + use<> {
    for (entry, tally) in tallies.iter_mut().enumerate() {
        match told.as_ref().map(|told| told.get(entry)) {
            Ok(Some(Ok(Renewed::Held))) => tally.done(node),
            Ok(Some(Ok(Renewed::Gone))) => tally.outcome(node, NodeOutcome::NotThere),
            Ok(Some(Err(error))) | Err(error) => tally.failed(node, error),
            Ok(None) => {}
        }
    }
    gone_of(told).into_iter()
}

fn gone_of(told: &Told) -> Vec<usize> {
    let told = told.as_deref().unwrap_or_default();
    let gone = told.iter().enumerate().filter(|(_, told)| **told == Ok(Renewed::Gone));
    gone.map(|(entry, _)| entry).collect()
}

/// Gives nodes the records that they lack, of holds that a majority has just confirmed: those that said so by now, and those
/// that will.
fn mend(
    members: &Arc<Members>,
    lane: Lane,
    entries: Vec<Renew>,
    ballots: Vec<Arc<Ballot>>,
    verdicts: &[Option<Renewed>],
    gone: Vec<(usize, usize)>,
    round: Round<Told>,
) {
    let held: Vec<bool> = verdicts.iter().map(|verdict| *verdict == Some(Renewed::Held)).collect();
    let mending = Arc::new(Mending {
        members: Arc::clone(members),
        lane,
        entries,
        ballots,
        held,
    });
    for (node, entry) in gone {
        if mending.held[entry] {
            let mending = Arc::clone(&mending);
            drop(members.keeper.spawn(async move { mending.mend(node, entry).await }));
        }
    }
    round.and_then(move |node, told| {
        let mending = Arc::clone(&mending);
        async move {
            for entry in gone_of(&told) {
                mending.mend(node, entry).await;
            }
        }
    });
}

struct Mending {
    members: Arc<Members>,
    lane: Lane,
    entries: Vec<Renew>,
    ballots: Vec<Arc<Ballot>>,
    held: Vec<bool>,
}

impl Mending {
    async fn mend(&self, node: usize, entry: usize) {
        if !self.held[entry] {
            return;
        }
        let Renew {
            target, owner, lease, ..
        } = &self.entries[entry];
        let step = Acquire {
            requests: Arc::clone(self.ballots[entry].requests(node)),
            ..Acquire::new(target, owner, *lease)
        };
        give_again(&self.members, node, self.lane, step, &self.ballots[entry]).await;
    }
}

async fn renew_there(
    members: Arc<Members>,
    node: usize,
    lane: Lane,
    entries: Vec<Renew>,
    ballots: Vec<Arc<Ballot>>,
    until: Instant,
) -> Told {
    let answer = members.nodes[node].ask(lane, entries, until).await?;
    for (told, ballot) in answer.reply.iter().zip(&ballots) {
        if *told == Ok(Renewed::Held) {
            ballot.held(node, answer.server_time);
        }
    }
    Ok(answer.reply)
}
