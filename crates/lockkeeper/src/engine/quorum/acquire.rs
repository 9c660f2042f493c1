//! Taking a lock on more than half of the nodes.
//!
//! The first round asks all nodes for a record of the same owner. The second writes the highest token of a majority back as a
//! floor, so that whoever gets a majority later meets a node with a token at least as high, and is given a higher one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::ballot::{Ballot, OPEN};
use super::member::Standing;
use super::round::Round;
use super::tally::Tally;
use super::{Members, TWINS, parts};
use crate::engine::{Acquire, Acquired, Action, Answer, Busy, Cause, Lane, Operation, Reply, StepError, Target};
use crate::error::{Effect, NodeOutcome, Refusal};

/// How long slow nodes are waited for at least, once a majority has answered and one of them may make the difference.
const GRACE: Duration = Duration::from_millis(10);

/// And where it cannot.
const LINGER: Duration = Duration::from_millis(2);

/// One node's answer to the first round.
enum Vote {
    /// With a token for each part.
    Granted(Vec<u64>),
    Busy(Busy),
    Abstains(Duration),
    Failed(StepError),
}

pub(super) async fn acquire(
    members: &Arc<Members>,
    lane: Lane,
    step: Acquire,
    until: Instant,
) -> Result<Answer, StepError> {
    let sent = members.now();
    members.note_lease(step.lease);
    let ballot = members.ballots.of(&step.owner, &step.requests, members.nodes.len());
    ballot.may_count();
    let ticket = step.requests.sending(sent, OPEN);
    let answer = |acquired| Answer {
        reply: Reply::Acquired(acquired),
        sent,
        server_time: 0,
    };

    let outcome = match first_round(members, lane, &step, &ballot, until).await {
        FirstRound::Granted(votes) => {
            let tokens = write_back(members, lane, &step, &ballot, &votes, until).await?;
            members.contention.granted(&step.target.name);
            // As long as the hold lives there is something to be taken back: the copies stay open.
            return Ok(answer(granted(&step.target, &tokens)));
        }
        FirstRound::Busy { busy, split } => {
            ballot.was_refused();
            let retry_after = members.contention.refused(&step.target.name, split, sent);
            Ok(answer(Acquired::Busy(Busy {
                retry_after: Some(retry_after),
                ..busy
            })))
        }
        FirstRound::Failed(error) => Err(error),
    };
    if ballot.is_all_clean() {
        ticket.answered();
        // An earlier copy that was given up is still to be closed, and that needs to know that nothing came of it.
        if !step.requests.is_open() {
            members.ballots.forget(&step.owner);
        }
    }
    outcome
}

fn granted(target: &Target, tokens: &[u64]) -> Acquired {
    match target.spec.member {
        Some(_) => Acquired::GrantedAll { tokens: tokens.into() },
        None => Acquired::Granted {
            first_token: tokens.first().copied().unwrap_or(0),
            block: 1,
        },
    }
}

enum FirstRound {
    /// The nodes that granted, with their tokens: more than half.
    Granted(Vec<(usize, Vec<u64>)>),
    Busy {
        busy: Busy,
        /// Some nodes granted all the same.
        split: bool,
    },
    Failed(StepError),
}

async fn first_round(
    members: &Arc<Members>,
    lane: Lane,
    step: &Acquire,
    ballot: &Arc<Ballot>,
    until: Instant,
) -> FirstRound {
    let mut round = Round::new();
    for node in 0..members.nodes.len() {
        let step = Acquire {
            block: 1,
            requests: Arc::clone(ballot.requests(node)),
            ..step.clone()
        };
        round.ask(
            node,
            vote(Arc::clone(members), node, lane, step, Arc::clone(ballot), until),
        );
    }

    let needed = members.needed;
    let mut tally = Tally::new(members);
    let mut votes = Vec::new();
    let mut busy = Vec::new();
    while let Some((node, vote)) = round.next().await {
        match vote {
            Vote::Granted(tokens) => {
                tally.done(node);
                votes.push((node, tokens));
            }
            Vote::Busy(refused) => {
                tally.outcome(node, NodeOutcome::Busy);
                busy.push(refused);
            }
            Vote::Abstains(counts_in) => tally.outcome(node, NodeOutcome::Restarted { counts_in }),
            Vote::Failed(error) => tally.failed(node, &error),
        }
        let answered = votes.len() + busy.len();
        if votes.len() >= needed {
            return FirstRound::Granted(votes);
        }
        if answered >= needed {
            // One more may make the difference, or at least leave nothing to be taken back; but a node that is slow must not
            // hold up what the others have decided.
            let is_decided = votes.len() + round.pending() < needed;
            round.hurry(if is_decided { LINGER } else { GRACE });
        } else if answered + round.pending() < needed {
            break;
        }
    }
    if votes.len() + busy.len() < needed {
        if !ballot.is_all_clean() {
            tally.may_have_worked();
        }
        return FirstRound::Failed(tally.no_quorum());
    }
    FirstRound::Busy {
        busy: busy_until(busy, needed - votes.len()),
        split: !votes.is_empty(),
    }
}

/// The refusal with whose end so many of the busy nodes are free, if nothing is renewed.
fn busy_until(mut busy: Vec<Busy>, wanted: usize) -> Busy {
    busy.sort_by_key(|busy| busy.time_left.unwrap_or(u64::MAX));
    busy.swap_remove(wanted.saturating_sub(1).min(busy.len() - 1))
}

async fn vote(
    members: Arc<Members>,
    node: usize,
    lane: Lane,
    step: Acquire,
    ballot: Arc<Ballot>,
    until: Instant,
) -> Vote {
    let member = &members.nodes[node];
    let _asking = ballot.asking(node);
    let too_late = || Vote::Failed(StepError::none(Cause::Late));
    // Nothing is sent yet: a node that is not reached holds up nobody who has done with the others.
    let standing = tokio::select! {
        standing = member.standing(&members, lane, until) => standing,
        () = ballot.given_up() => return too_late(),
    };
    let run = match standing {
        // It may have been reached only now, long after the start.
        Ok(Standing::Counts { .. }) if members.is_twin(node) => {
            let same = Cause::Refused(Refusal::Other, TWINS.to_owned());
            return Vote::Failed(StepError::none(same));
        }
        Ok(Standing::Counts { run }) => run,
        Ok(Standing::Abstains { counts_in }) => return Vote::Abstains(counts_in),
        Err(error) => return Vote::Failed(error),
    };
    if ballot.is_given_up() {
        // It took so long that the others decided, and what came of that is given back.
        return too_late();
    }
    let answer = match member.ask(lane, step, until).await {
        Ok(answer) => answer,
        Err(error) => return Vote::Failed(error),
    };
    // One token for each part.
    let tokens = match answer.reply {
        Acquired::Granted { first_token, .. } => vec![first_token],
        Acquired::GrantedAll { tokens } => tokens.into(),
        Acquired::Busy(busy) => return Vote::Busy(busy),
    };
    ballot.held(node, answer.server_time);
    if member.is_in_run(run) {
        Vote::Granted(tokens)
    } else {
        Vote::Abstains(members.quarantine())
    }
}

/// Writes the tokens of the hold back, and tells them.
async fn write_back(
    members: &Arc<Members>,
    lane: Lane,
    step: &Acquire,
    ballot: &Arc<Ballot>,
    votes: &[(usize, Vec<u64>)],
    until: Instant,
) -> Result<Arc<[u64]>, StepError> {
    let parts = parts(&step.target);
    let highest = |part: usize| votes.iter().map(|(_, tokens)| tokens[part]).max().unwrap_or(0);
    let tokens = match ballot.tokens() {
        // A repeat of what was granted before.
        Some(tokens) => tokens,
        None => (0..parts.len()).map(highest).collect(),
    };
    let mut round = Round::new();
    let mut tally = Tally::new(members);
    for node in 0..members.nodes.len() {
        let own = votes.iter().find(|(voter, _)| *voter == node);
        if own.is_some_and(|(_, own)| own[..] == tokens[..]) {
            tally.done(node);
            continue;
        }
        let raises: Vec<_> = parts
            .iter()
            .zip(tokens.iter())
            .map(|(part, floor)| {
                Operation::new(
                    part,
                    Action::RaiseToken {
                        floor: *floor,
                        lease: step.lease,
                    },
                    &step.owner,
                )
            })
            .collect();
        let members = Arc::clone(members);
        round.ask(node, async move {
            let raises = raises
                .into_iter()
                .map(|raise| members.nodes[node].ask(lane, raise, until));
            try_join_all(raises).await.map(drop)
        });
    }
    while tally.count() < tally.needed() && tally.count() + round.pending() >= tally.needed() {
        match round.next().await {
            Some((node, Ok(()))) => tally.done(node),
            Some((node, Err(error))) => tally.failed(node, &error),
            None => break,
        }
    }
    if tally.count() < tally.needed() {
        return Err(StepError {
            effect: Effect::Possible,
            ..tally.no_quorum()
        });
    }
    Ok(ballot.fix_tokens(tokens))
}

/// Gives a node that has no record of a hold its record again. The hold is confirmed by the others.
pub(super) async fn give_again(members: &Arc<Members>, node: usize, lane: Lane, step: Acquire, ballot: &Arc<Ballot>) {
    let until = Instant::now() + Duration::from_secs(2);
    let member = &members.nodes[node];
    let _asking = ballot.asking(node);
    if ballot.is_given_up() {
        return;
    }
    let step = Acquire {
        requests: Arc::clone(ballot.requests(node)),
        ..step
    };
    let name = step.target.name.clone();
    if let Ok(Answer {
        reply: Acquired::Granted { .. } | Acquired::GrantedAll { .. },
        server_time,
        ..
    }) = member.ask(lane, step, until).await
    {
        ballot.held(node, server_time);
        tracing::info!(%name, node = member.name(), "a node that had lost a hold has it again");
    }
}
