//! The embedded steps of the fair mutex.

use super::FairMutexSteps;
use super::queue::FairQueue;
use crate::engine::object::mutex::{self, HeldBy, MutexSteps};
use crate::engine::object::steps::Steps;
use crate::engine::store::{Store, token};
use crate::engine::{Acquire, Acquired, Busy, Message, Release, Released, Renew, Renewed, StepError, Target};

impl Steps for FairMutexSteps {
    /// Grants the mutex to the head of the queue, or enqueues the caller. A caller that does not wait neither enqueues
    /// nor overtakes.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let target = &*step.target;
        let owner = step.owner.as_str();
        let held = match mutex::held_by(store, target, owner)? {
            HeldBy::Caller => return MutexSteps.acquire(store, step),
            HeldBy::Nobody => None,
            HeldBy::Other => Some(mutex::busy(store, target)?),
        };
        let grace = step.waiting.map(|waiting| span(Some(waiting.grace)).max(1));
        let mut queue = FairQueue::load(store, target)?;
        if held.is_none() && queue.is_next(owner) {
            // A waiter keeps its position if there is no token for it.
            if token::next_block(store, target, step.block).is_ok() {
                queue.dequeue(owner, grace, 0);
            }
            queue.save(store);
            return MutexSteps.acquire(store, step);
        }
        let mut busy = held.unwrap_or(Busy::until(Some(0)));
        if let Some(grace) = grace {
            let retry_after = queue.enqueue(owner, grace, span(busy.time_left));
            match held {
                Some(_) => busy.retry_after = Some(retry_after),
                None => busy.time_left = Some(queue.hurry_head(store, grace)),
            }
        }
        queue.save(store);
        Ok(Acquired::Busy(busy))
    }

    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        mutex::renew(store, &step.target, step)
    }

    /// Releases this owner's hold, removes it from the queue, and wakes waiters if the lock is free.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, owner) = (&*step.target, &step.owner);
        // Everything is checked before anything is changed.
        mutex::held_by(store, target, owner.as_str())?;
        let mut queue = FairQueue::load(store, target)?;
        let was_held = mutex::end_hold(store, target, owner)?;
        queue.dequeue(owner.as_str(), None, span(store.ttl(target.key())));
        queue.save(store);
        let receivers = match store.get(target.key()) {
            None => mutex::signal(store, target, Message::Number(0)),
            Some(_) => 0,
        };
        Ok(Released::of(was_held.then_some(receivers)))
    }

    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        if mutex::held_by(store, target, "")? != HeldBy::Nobody {
            mutex::busy(store, target)?;
        }
        FairQueue::load(store, target)?.save(store);
        MutexSteps.force_release(store, target)
    }
}

/// Converts milliseconds for the queue's arithmetic. A lock without expiry counts as 0.
fn span(milliseconds: Option<u64>) -> i64 {
    i64::try_from(milliseconds.unwrap_or(0)).unwrap_or(i64::MAX / 4)
}
