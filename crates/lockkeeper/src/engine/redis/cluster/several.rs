//! Several names of different slots, which no script can take at once: taken slot by slot in the order of the slots, and given
//! back if one is refused.
//!
//! All callers go in that one order, and whoever is refused waits with nothing in hand. So no ring of callers can form, and of
//! those who refuse each other the one with the highest slot gets on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::ask_in_slot;
use super::shards::Shards;
use super::slot::slot_of;
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{
    Acquire, Acquired, Answer, Busy, Cause, Lane, Release, Released, Renew, Renewed, Reply, StepError, Target,
};
use crate::error::Effect;

/// What of a target lies in one slot.
pub(super) struct Portion {
    pub(super) slot: u16,
    pub(super) target: Arc<Target>,
    /// The places of its members in the whole target.
    members: Vec<usize>,
}

/// A target slot by slot, in their order; most have but one.
pub(super) fn portions(target: &Arc<Target>) -> Vec<Portion> {
    let mut slots: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
    for (place, part) in target.parts().iter().enumerate() {
        slots.entry(slot_of(part.name.as_str())).or_default().push(place);
    }
    let portion_of = |members: &[usize]| {
        if target.spec.member.is_none() || members.len() == target.members.len() {
            return Arc::clone(target);
        }
        let names: Vec<Name> = members
            .iter()
            .map(|place| target.members[*place].name.clone())
            .collect();
        Arc::new(Target::of_members(target.spec, Name::joined(&names), names))
    };
    slots
        .into_iter()
        .map(|(slot, members)| Portion {
            slot,
            target: portion_of(&members),
            members,
        })
        .collect()
}

/// Takes all or nothing.
pub(super) async fn acquire(
    shards: &Arc<Shards>,
    lane: Lane,
    step: &Acquire,
    limit: Duration,
) -> Result<Answer, StepError> {
    let portions = portions(&step.target);
    let began = Instant::now();
    // Giving back needs time too, though a shard does not answer at all.
    let (until, over) = (began + limit * 3 / 4, began + limit);
    // An earlier copy may have got further than this one does.
    let doubtful = step.requests.is_open();
    let sent = Moment::of(&**shards.clock());
    // What is in hand when this future is dropped counts as a copy that was not answered, and so does what is not given back.
    let ticket = step.requests.sending(sent, 0);
    let mut tokens = vec![0; step.target.members.len()];
    let mut server_time = u64::MAX;
    for (index, portion) in portions.iter().enumerate() {
        let part = Acquire {
            target: Arc::clone(&portion.target),
            ..step.clone()
        };
        let refused = match ask_in_slot(shards, portion.slot, lane, part, until).await {
            Ok(answer) => match answer.reply {
                Acquired::Granted { .. } => continue,
                Acquired::GrantedAll { tokens: granted } => {
                    for (place, token) in portion.members.iter().zip(granted) {
                        tokens[*place] = token;
                    }
                    server_time = server_time.min(answer.server_time);
                    continue;
                }
                Acquired::Busy(busy) => Ok(Answer {
                    reply: Reply::Acquired(Acquired::Busy(Busy {
                        member: portion.members.get(busy.member).copied().unwrap_or(0),
                        ..busy
                    })),
                    sent: answer.sent,
                    server_time: answer.server_time,
                }),
            },
            Err(error) => Err(portion.of_whole(error)),
        };
        let (taken, others) = (&portions[..index], portions.get(index + 1..).unwrap_or_default());
        let others = if doubtful { others } else { &[] };
        let given_back = give_back(shards, lane, taken.iter().chain(others), &step.owner, over).await;
        if given_back.is_ok() {
            ticket.answered();
        }
        return refused;
    }
    ticket.answered();
    Ok(Answer {
        reply: Reply::Acquired(Acquired::GrantedAll { tokens: tokens.into() }),
        sent,
        server_time,
    })
}

/// Renews entries of several slots, the slots side by side.
pub(super) async fn renew(
    shards: &Arc<Shards>,
    lane: Lane,
    entries: &[Renew],
    until: Instant,
) -> Result<Answer, StepError> {
    // What several names of different slots have in one slot is an entry of its own there.
    let mut slots: BTreeMap<u16, (Vec<usize>, Vec<Renew>)> = BTreeMap::new();
    for (place, entry) in entries.iter().enumerate() {
        for portion in portions(&entry.target) {
            let (places, parts) = slots.entry(portion.slot).or_default();
            places.push(place);
            parts.push(Renew {
                target: portion.target,
                ..entry.clone()
            });
        }
    }
    let (places, renewals): (Vec<_>, Vec<_>) = slots
        .into_iter()
        .map(|(slot, (places, parts))| {
            let renewal = ask_in_slot(shards, slot, lane, parts, until);
            (places, renewal)
        })
        .unzip();

    let mut results: Vec<Result<Renewed, StepError>> = vec![Ok(Renewed::Held); entries.len()];
    // A hold is confirmed from the sending of its copy: with several slots, from the first.
    let (mut sent, mut server_time) = (Moment::of(&**shards.clock()), None);
    for (places, answer) in places.into_iter().zip(join_all(renewals).await) {
        let renewed = match answer {
            Ok(answer) => {
                sent = sent.min(answer.sent);
                server_time = Some(server_time.unwrap_or(u64::MAX).min(answer.server_time));
                answer.reply
            }
            Err(error) => vec![Err(error); places.len()],
        };
        for (place, result) in places.into_iter().zip(renewed) {
            add(&mut results[place], result);
        }
    }
    Ok(Answer {
        reply: Reply::Renewed(results),
        sent,
        server_time: server_time.unwrap_or(0),
    })
}

/// Adds what became of a part: one that is gone is certain whatever became of the others, and an error outweighs what is held.
fn add(whole: &mut Result<Renewed, StepError>, part: Result<Renewed, StepError>) {
    if *whole != Ok(Renewed::Gone) && part != Ok(Renewed::Held) {
        *whole = part;
    }
}

/// Frees whatever of it this owner has, in all slots side by side.
pub(super) async fn release(
    shards: &Arc<Shards>,
    lane: Lane,
    step: &Release,
    until: Instant,
) -> Result<Answer, StepError> {
    let sent = Moment::of(&**shards.clock());
    let portions = portions(&step.target);
    let (released, server_time) = give_back(shards, lane, portions.iter(), &step.owner, until).await?;
    Ok(Answer {
        reply: Reply::Released(released),
        sent,
        server_time,
    })
}

/// Told is the earliest server time: by then every slot had done it.
async fn give_back(
    shards: &Arc<Shards>,
    lane: Lane,
    portions: impl Iterator<Item = &Portion>,
    owner: &Owner,
    until: Instant,
) -> Result<(Released, u64), StepError> {
    let releases = portions.map(|portion| {
        let step = Release::new(&portion.target, owner);
        ask_in_slot(shards, portion.slot, lane, step, until)
    });
    let (mut told, mut earliest) = (Some(0), u64::MAX);
    let (mut failed, mut freed_some, mut is_unclear) = (None, false, false);
    for answer in join_all(releases).await {
        match answer {
            Ok(answer) => {
                earliest = earliest.min(answer.server_time);
                told = match (told, answer.reply) {
                    (told, Released::Freed { receivers }) => {
                        freed_some = true;
                        told.map(|told| told + receivers)
                    }
                    (told, Released::Unclear) => {
                        is_unclear = true;
                        told
                    }
                    _ => None,
                };
            }
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    match failed {
        Some(error) if freed_some => Err(StepError {
            effect: Effect::Possible,
            ..error
        }),
        Some(error) => Err(error),
        None => {
            let released = match told {
                None => Released::NotThere,
                Some(_) if is_unclear => Released::Unclear,
                Some(receivers) => Released::Freed { receivers },
            };
            Ok((released, earliest))
        }
    }
}

impl Portion {
    /// An error that names a member by its place in the whole.
    fn of_whole(&self, error: StepError) -> StepError {
        match error.cause {
            Cause::WrongMember(member, found) => StepError {
                cause: Cause::WrongMember(self.members.get(member).copied().unwrap_or(0), found),
                effect: error.effect,
            },
            _ => error,
        }
    }
}
