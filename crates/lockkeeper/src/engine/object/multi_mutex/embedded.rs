//! Several mutexes at once, all or nothing. Each is Redisson's hash with a token of its own, as if it had been taken alone.

use super::MultiMutexSteps;
use crate::base::owner::Owner;
use crate::engine::object::mutex::{self, Hold};
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::token::{self, Block};
use crate::engine::{Acquire, Acquired, Busy, Cause, Release, Released, Renew, Renewed, StepError, Target};

impl Steps for MultiMutexSteps {
    /// Takes all members or none. Whoever is refused keeps nothing of what it may have had: holding a part while waiting for the
    /// rest is how deadlocks come about. The owner that has them all gets the same answer again; what it lost meanwhile and
    /// nobody took is taken anew.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let members = &step.target.members;
        let (ours, busy) = look(store, members, &step.owner)?;
        if let Some(busy) = busy {
            mutex::note_outside(store, &members[busy.member]);
            free_all(store, &step.target, &step.owner);
            return Ok(Acquired::Busy(busy));
        }
        // Every token is found before the first is written: one that is exhausted leaves all as it was.
        let blocks: Vec<(Option<Block>, Block)> = members
            .iter()
            .zip(&ours)
            .map(|(member, ours)| {
                let known = token::known_block(store, member, &step.owner)?.filter(|_| *ours);
                Ok(match known {
                    Some(block) => (known, block),
                    None => (None, token::next_block(store, member, 1)?),
                })
            })
            .collect::<Result<_, StepError>>()?;
        for (member, (known, block)) in members.iter().zip(&blocks) {
            match known {
                Some(_) => token::refresh(store, member, step.lease),
                None => token::record_block(store, member, &step.owner, step.lease, *block),
            }
            mutex::take(store, member, &step.owner, step.lease);
        }
        Ok(Acquired::GrantedAll {
            tokens: blocks.iter().map(|(_, block)| block.first).collect(),
        })
    }

    /// Lengthens every member that this owner has; whoever lacks one has lost them all.
    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        let mut renewed = Renewed::Held;
        for member in &step.target.members {
            if mutex::renew(store, member, step) == Renewed::Gone {
                renewed = Renewed::Gone;
            }
        }
        renewed
    }

    /// Frees every member that this owner has. That one is missing keeps none of the others.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        Ok(free_all(store, &step.target, &step.owner))
    }
}

fn free_all(store: &mut Store<'_>, target: &Target, owner: &Owner) -> Released {
    let mut told = Some(0);
    for member in &target.members {
        let freed = match mutex::free(store, member, owner) {
            Ok(Released::Freed { receivers }) => Some(receivers),
            _ => None,
        };
        told = told.zip(freed).map(|(told, receivers)| told + receivers);
    }
    told.map_or(Released::NotThere, |receivers| Released::Freed { receivers })
}

/// Which members this owner has, and the first that somebody else has. A member of another kind is an error whatever the
/// others are.
fn look(store: &mut Store<'_>, members: &[Target], owner: &Owner) -> Result<(Vec<bool>, Option<Busy>), StepError> {
    let mut busy = None;
    let mut ours = Vec::with_capacity(members.len());
    for (index, member) in members.iter().enumerate() {
        let hold = mutex::hold(store, member, Some(owner)).map_err(|error| of_member(error, index))?;
        ours.push(matches!(hold, Hold::Ours(_)));
        if matches!(hold, Hold::Theirs(_)) {
            busy = busy.or(Some(index));
        }
    }
    let in_the_way = |index: usize| {
        let busy = mutex::in_the_way(store, &members[index]).map_err(|error| of_member(error, index))?;
        Ok(Busy { member: index, ..busy })
    };
    Ok((ours, busy.map(in_the_way).transpose()?))
}

fn of_member(error: StepError, index: usize) -> StepError {
    match error.cause {
        Cause::WrongKind(found) => StepError::none(Cause::WrongMember(index, found)),
        _ => error,
    }
}
