//! Steps on names that no single script can cover, because they are in different slots or on different servers.
//!
//! The client acquires part by part in ascending order, and releases everything if one part is refused. All clients use
//! the same order and hold nothing while they wait, so they cannot deadlock. Among clients that block each other, the
//! one that reached the highest part makes progress.
//!
//! The parts are the slots. The engine performs each like any other step, so behind a proxy it may come here again with
//! the names of one slot. The parts are then single names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::renewal;
use super::slot::{slot_of, slot_of_target};
use super::steps::open_for;
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{
    Acquire, Acquired, Answer, Cause, Engine, Lane, Release, Released, Renew, Reply, Step, StepError, StepFuture,
    Target,
};
use crate::error::Refusal;

/// Performs a step of several names in parts, within `limit`.
pub(super) fn perform(engine: &dyn Engine, lane: Lane, step: Step, limit: Duration) -> StepFuture<'_> {
    Box::pin(async move {
        let until = Instant::now() + limit;
        let call = SplitCall { engine, lane, until };
        match step {
            Step::Renew(entries) => Ok(renew(call, &entries).await),
            Step::Acquire(step) => acquire(call, &step, limit).await,
            Step::Release(step) => {
                let mut answer = release(call, &split(&step.target), &step.owner).await?;
                answer.open_for = open_for(&step, answer.stamp);
                Ok(answer)
            }
            _ => Err(StepError::none(Cause::Refused(
                Refusal::CrossSlot,
                "this operation needs all of its names in one cluster slot".to_owned(),
            ))),
        }
    })
}

/// The context of one step.
#[derive(Clone, Copy)]
struct SplitCall<'a> {
    engine: &'a dyn Engine,
    lane: Lane,
    /// When the step times out.
    until: Instant,
}

impl<'a> SplitCall<'a> {
    fn part(self, step: impl Into<Step>) -> StepFuture<'a> {
        let limit = self.until.saturating_duration_since(Instant::now());
        self.engine.perform(self.lane, step.into(), limit)
    }

    fn now(self) -> Moment {
        Moment::of(&**self.engine.clock())
    }
}

/// Some members of a target, all in one slot.
struct SlotPart {
    slot: u16,
    target: Arc<Target>,
    /// The indices of its members in the whole target.
    members: Vec<usize>,
}

impl SlotPart {
    fn of(whole: &Arc<Target>, slot: u16, members: Vec<usize>) -> Self {
        let target = if members.len() == whole.parts().len() {
            Arc::clone(whole)
        } else {
            let names: Vec<_> = members.iter().map(|index| whole.name_of(*index).clone()).collect();
            Arc::new(Target::of_members(whole.spec, Name::joined(&names), names))
        };
        Self { slot, target, members }
    }
}

/// Splits a target by slot, or by name if it has only one slot. The parts are in ascending order.
fn split(whole: &Arc<Target>) -> Vec<SlotPart> {
    let Some(slot) = slot_of_target(whole) else {
        return split_by_slot(whole);
    };
    let part = |member| SlotPart::of(whole, slot, vec![member]);
    (0..whole.members.len()).map(part).collect()
}

fn split_by_slot(whole: &Arc<Target>) -> Vec<SlotPart> {
    let slots = whole.parts().iter().map(|member| slot_of(member.name.stored()));
    let part = |(slot, members)| SlotPart::of(whole, slot, members);
    indices_by_slot(slots).into_iter().map(part).collect()
}

/// Groups the indices of a list of slots by slot.
fn indices_by_slot(slots: impl Iterator<Item = u16>) -> BTreeMap<u16, Vec<usize>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (index, slot) in slots.enumerate() {
        groups.entry(slot).or_default().push(index);
    }
    groups
}

/// Acquires all names or none.
async fn acquire(call: SplitCall<'_>, step: &Acquire, limit: Duration) -> Result<Answer, StepError> {
    let mut parts = split(&step.target);
    // A quarter of the time is reserved for the rollback, in case a shard never replies.
    let until = call.until - limit / 4;
    let acquiring = SplitCall { until, ..call };
    // An earlier, unanswered request may have acquired more slots than this one will.
    let may_hold_more = step.requests.is_open();
    let sent = call.now();
    // This stays unanswered if the future is dropped or the rollback fails, so the owner id is then revoked.
    let in_flight = step.requests.acquiring(sent, 0)?;
    let mut tokens = vec![0; step.target.members.len()];
    let mut server_time = u64::MAX;
    for index in 0..parts.len() {
        let SlotPart { target, members, .. } = &parts[index];
        let mut request = step.clone();
        request.target = Arc::clone(target);
        let mut result = match acquiring.part(request.clone()).await {
            // The refusal carried the server time, so the retry has a valid use-by.
            Err(StepError { cause: Cause::Late, .. }) => acquiring.part(request).await,
            result => result,
        };
        let index_in_whole = |member: usize| members.get(member).copied().unwrap_or(0);
        match result.as_mut().map_err(|error| &mut error.cause) {
            Ok(answer) => match &mut answer.reply {
                Reply::Acquired(Acquired::GrantedAll { tokens: granted }) => {
                    for (member, token) in members.iter().zip(granted) {
                        tokens[*member] = *token;
                    }
                    server_time = server_time.min(answer.stamp);
                    continue;
                }
                Reply::Acquired(Acquired::Granted { .. }) => continue,
                Reply::Acquired(Acquired::Busy(busy)) => busy.member = index_in_whole(busy.member),
                _ => {}
            },
            Err(Cause::WrongMember(member, _)) => *member = index_in_whole(*member),
            Err(_) => {}
        }
        parts.remove(index);
        let held = if may_hold_more { &parts[..] } else { &parts[..index] };
        if !held.is_empty() {
            step.requests.retire();
        }
        if release(call, held, &step.owner).await.is_ok() {
            in_flight.answered();
        }
        return result;
    }
    in_flight.answered();
    let granted = Acquired::GrantedAll { tokens: tokens.into() };
    Ok(Answer::new(Reply::Acquired(granted), sent, server_time))
}

/// Renews entries in all of their slots concurrently.
async fn renew(call: SplitCall<'_>, entries: &[Renew]) -> Answer {
    // Each part of a hold becomes an entry in the batch of its slot.
    let mut parts = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        parts.extend(split_by_slot(&entry.target).into_iter().map(|part| (index, part)));
    }
    let (mut batches, mut requests) = (Vec::new(), Vec::new());
    for batch in indices_by_slot(parts.iter().map(|(_, part)| part.slot)).into_values() {
        let batch = batch.iter().map(|index| &parts[*index]);
        batches.push(batch.clone().map(|(entry, _)| *entry).collect());
        let renewals = batch.map(|(entry, part)| Renew {
            target: Arc::clone(&part.target),
            ..entries[*entry].clone()
        });
        requests.push(call.part(Step::Renew(renewals.collect())));
    }
    let sent = call.now();
    let answers = join_all(requests).await.into_iter();
    let answers = answers.map(|answer| answer?.of::<Vec<Renew>>());
    renewal::merge(entries.len(), batches.into_iter().zip(answers), sent, 0)
}

/// Releases the parts concurrently. The answer has the earliest server time, so it is final only if all releases are.
async fn release(call: SplitCall<'_>, parts: &[SlotPart], owner: &Owner) -> Result<Answer, StepError> {
    let sent = call.now();
    let request = |part: &SlotPart| call.part(Release::new(&part.target, owner));
    let requests: Vec<_> = parts.iter().map(request).collect();
    let answers = join_all(requests).await;
    let is_freed = |answer: &Answer| matches!(answer.reply, Reply::Released(Released::Freed { .. }));
    let any_freed = answers.iter().flatten().any(is_freed);
    let (mut released, mut server_time) = (Released::Freed { receivers: 0 }, u64::MAX);
    for answer in answers {
        let answer = match answer {
            Err(error) if any_freed => return Err(StepError::possible(error.cause)),
            answer => answer?.of::<Release>()?,
        };
        server_time = server_time.min(answer.stamp);
        match (&mut released, answer.reply) {
            (Released::Freed { receivers: total }, Released::Freed { receivers }) => *total += receivers,
            (_, Released::Freed { .. }) | (Released::NotThere, _) => {}
            (_, Released::Unclear) => released = Released::Unclear,
            _ => released = Released::NotThere,
        }
    }
    Ok(Answer::new(Reply::Released(released), sent, server_time))
}
