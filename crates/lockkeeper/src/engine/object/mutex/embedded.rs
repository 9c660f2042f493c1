//! The steps of a mutex, in both layouts.

use super::hand_off::{self, Next};
use super::hold::{Hold, end, force_release, hold, in_the_way, signal, take};
use super::{MutexSteps, cooldown};
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::token::{self, Block};
use crate::engine::{
    Acquire, Acquired, Action, Busy, Layout, Message, Operation, Outcome, Release, Released, Renew, Renewed, StepError,
    Target,
};

impl Steps for MutexSteps {
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        acquire(store, step, block)
    }

    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        renew(store, &step.target, step)
    }

    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        release(store, step)
    }

    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        force_release(store, target)
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        match step.action {
            Action::RaiseToken { floor, lease } => token::raise(store, &step.target, &step.mark, floor, lease),
            _ => Err(StepError::not_offered(&step.target)),
        }
    }
}

/// The tokens of a hold: of a new one, or of the one that the owner has already.
pub(crate) fn block(store: &mut Store<'_>, step: &Acquire, is_held: bool) -> Result<Block, StepError> {
    let (target, owner) = (&*step.target, &step.owner);
    if is_held {
        token::same_block(store, target, owner, step.lease, step.block)
    } else {
        token::new_block(store, target, owner, step.lease, step.block)
    }
}

/// Takes the mutex, or tells how long the present hold has left. The owner that already has it gets the same answer
/// again, and a life that is never shortened: a lost reply costs nothing.
pub(crate) fn acquire(
    store: &mut Store<'_>,
    step: &Acquire,
    tokens: fn(&mut Store<'_>, &Acquire, bool) -> Result<Block, StepError>,
) -> Result<Acquired, StepError> {
    let target = &*step.target;
    let block = match hold(store, target, Some(&step.owner))? {
        Hold::Theirs(_) => {
            let busy = in_the_way(store, target)?;
            if let Some(queue_entry) = step.queue_entry() {
                hand_off::enqueue(store, target, &step.owner, queue_entry);
            } else if !step.queues_later() && target.spec.layout == Layout::Redisson {
                hand_off::note_outside(store, target);
            }
            return Ok(Acquired::Busy(busy));
        }
        Hold::Nobody => {
            if (step.queues_later() || step.queue_entry().is_some())
                && let Some(left) = hand_off::left_to_outside(store, target)
            {
                if let Some(queue_entry) = step.queue_entry() {
                    hand_off::enqueue(store, target, &step.owner, queue_entry);
                }
                return Ok(Acquired::Busy(Busy::until(Some(left))));
            }
            let block = tokens(store, step, false)?;
            take(store, target, &step.owner, step.lease);
            if let Some(queue_entry) = step.queue_entry() {
                hand_off::dequeue(store, target, &step.owner, queue_entry);
            }
            block
        }
        Hold::Ours(_) => {
            let block = tokens(store, step, true)?;
            take(store, target, &step.owner, step.lease);
            block
        }
    };
    Ok(Acquired::Granted {
        first_token: block.first,
        block: block.size,
    })
}

/// Lengthens the hold of its owner: to the wanted life, never shorter than what is left, and never longer than the hold
/// ever asked for (more than that is a clock that stepped back). It never takes a mutex again.
pub(crate) fn renew(store: &mut Store<'_>, target: &Target, entry: &Renew) -> Renewed {
    let now = store.now;
    let Ok(Hold::Ours(held)) = hold(store, target, Some(&entry.owner)) else {
        return Renewed::Gone;
    };
    held.live_for(now, entry.lease);
    held.live_no_longer_than(now, entry.longest);
    if entry.refresh_token {
        token::refresh(store, target, entry.lease);
    }
    Renewed::Held
}

/// Ends the hold of this owner, if it has one: the mutex is handed to the next owner in the queue, or becomes free. Also removes this owner
/// from the queue.
pub(crate) fn release(store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
    let (target, owner, queue_entry) = (&*step.target, &step.owner, step.queue_entry);
    if let Some(cooldown) = step.cooldown {
        return cooldown::cooldown(store, target, owner, cooldown);
    }
    if let Some(queue_entry) = queue_entry {
        hand_off::dequeue(store, target, owner, queue_entry);
    }
    let next = match end(store, target, owner)? {
        None => {
            if queue_entry.is_some() {
                hand_off::left_by_one(store, target);
            }
            return Ok(Released::NotThere);
        }
        Some(true) if target.spec.layout == Layout::Redisson => hand_off::hand_off(store, target),
        Some(_) => Next::Free,
    };
    let receivers = match next {
        Next::Holds => 0,
        Next::OutsideTurn => signal(store, target, Message::OutsideTurn),
        Next::Free => signal(store, target, Message::Number(0)),
    };
    Ok(Released::Freed { receivers })
}
