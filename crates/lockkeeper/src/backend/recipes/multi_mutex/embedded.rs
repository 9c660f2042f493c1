//! The embedded steps of the multi mutex. Each member is an ordinary mutex with its own token.

use super::MultiMutexSteps;
use crate::backend::recipes::mutex;
use crate::backend::recipes::steps::{HeldBy, Steps, held_by, renew_lock};
use crate::backend::recipes::store::Store;
use crate::backend::recipes::store::token::{self, FreeBlock};
use crate::backend::recipes::stored::GrantRecord;
use crate::base::owner::Owner;
use crate::engine::{Acquire, Acquired, Busy, Cause, Release, Released, Renew, Renewed, StepError, Target};

/// The block of tokens for one member.
enum MemberBlock {
    /// An earlier request of this owner has taken it.
    Known(GrantRecord),
    New(FreeBlock),
}

impl Steps for MultiMutexSteps {
    /// Acquires all members or none.
    ///
    /// A refused caller loses the members that it had, because holding some while waiting could deadlock. A retry gets
    /// the same tokens, and acquires again any member that has expired and is still free.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let members = &step.target.members;
        let mut holders = Vec::with_capacity(members.len());
        for (index, member) in members.iter().enumerate() {
            holders.push(held_by(store, member, step.owner.as_str()).map_err(|error| of_member(error, index))?);
        }
        if let Some(member) = holders.iter().position(|holder| *holder == HeldBy::Other) {
            let busy = mutex::busy(store, &members[member]).map_err(|error| of_member(error, member))?;
            release_all(store, &step.target, &step.owner);
            return Ok(Acquired::Busy(Busy { member, ..busy }));
        }
        // All tokens are found before the first write, so that an exhausted one changes nothing.
        let mut blocks = Vec::with_capacity(members.len());
        for (member, holder) in members.iter().zip(holders) {
            let known = token::known_grant(store, member, &step.owner).filter(|_| holder == HeldBy::Caller);
            blocks.push(match known {
                Some(record) => MemberBlock::Known(record),
                None => MemberBlock::New(token::next_block(store, member, 1)?),
            });
        }
        let grant = |(member, block): (_, MemberBlock)| {
            let record = match block {
                MemberBlock::Known(record) => record,
                MemberBlock::New(block) => token::take_block(store, member, block),
            };
            mutex::write_hold(store, member, &step.owner, step.lease, record);
            record.first
        };
        let tokens = members.iter().zip(blocks).map(grant).collect();
        Ok(Acquired::GrantedAll { tokens })
    }

    /// Renews every member that this owner holds. If one is lost, the whole hold counts as lost.
    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        let mut renewed = Renewed::Held;
        for member in &step.target.members {
            if renew_lock(store, member, step) == Renewed::Gone {
                renewed = Renewed::Gone;
            }
        }
        renewed
    }

    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        Ok(release_all(store, &step.target, &step.owner))
    }
}

/// Releases every member that this owner holds, even if another is lost.
fn release_all(store: &mut Store<'_>, target: &Target, owner: &Owner) -> Released {
    let mut total = Some(0);
    for member in &target.members {
        total = match mutex::release_without_handoff(store, member, owner) {
            Ok(Released::Freed { receivers }) => total.map(|total| total + receivers),
            _ => None,
        };
    }
    Released::of(total)
}

fn of_member(error: StepError, index: usize) -> StepError {
    match error.cause {
        Cause::WrongKind(found) => StepError::none(Cause::WrongMember(index, found)),
        _ => error,
    }
}
