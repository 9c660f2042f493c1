//! The semaphore whose permits are leased: each has an id, and an end after which it is available again.
//!
//! The owner text of a hold is its ids, one behind the other. Java keeps them as bytes; here they are hex digits.

use super::SemaphoreSteps;
use super::permits::{add, available, has_ended, ids, operate, put_ids, reclaim, tell};
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::{Acquire, Acquired, Busy, NEVER, Operation, Outcome, Release, Released, Renew, Renewed, StepError};

impl Steps for SemaphoreSteps {
    /// Takes a permit for each id, all of them or none. The owner that has them already gets the same answer again, and a life that
    /// is never shortened.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let now = store.now;
        let target = &*step.target;
        let Some(available) = available(store, target)? else {
            return Ok(Acquired::Busy(Busy::until(None)));
        };
        let available = reclaim(store, target, available);
        let mut held = ids(store, target);
        let missing = step.owner.permits().filter(|id| !held.contains_key(*id)).count();
        let missing = i64::try_from(missing).unwrap_or(i64::MAX);
        if missing > 0 && available < missing {
            let ends = held.values().filter(|end| **end > now.milliseconds() && **end < NEVER);
            let left = ends.min().map(|end| (end - now.milliseconds()).unsigned_abs());
            return Ok(Acquired::Busy(Busy::until(left)));
        }
        if missing > 0 {
            add(store, target, -missing);
        }
        let due = now.milliseconds().saturating_add_unsigned(step.lease);
        for id in step.owner.permits() {
            let end = held.entry(id.to_owned()).or_insert(due);
            *end = due.max(*end);
        }
        put_ids(store, target, held);
        // Both keys end together.
        let expiry = store.get(target.name.as_str()).and_then(|entry| entry.expiry);
        if let Some(entry) = store.get(&target.permits_key()) {
            entry.expiry = expiry;
        }
        Ok(Acquired::Granted {
            first_token: 0,
            block: 1,
        })
    }

    /// Moves the ends of permits on, if all of them are there and none has ended. What has ended is never taken again.
    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        let now = store.now;
        let target = &*step.target;
        let mut held = ids(store, target);
        let is_held = |id: &str| held.get(id).is_some_and(|end| *end > now.milliseconds());
        if !step.owner.permits().all(is_held) {
            return Renewed::Gone;
        }
        let after = |life: u64| now.milliseconds().saturating_add_unsigned(life);
        let (due, last) = (after(step.lease), after(step.longest.max(step.lease)));
        for id in step.owner.permits() {
            if let Some(end) = held.get_mut(id) {
                *end = (*end).clamp(due, last);
            }
        }
        put_ids(store, target, held);
        Renewed::Held
    }

    /// Gives permits back. What had ended is given back too, and yet counts as not held.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, owner) = (&*step.target, &step.owner);
        let now = store.now;
        let available = available(store, target)?;
        let mut held = ids(store, target);
        let (mut all_held, mut removed) = (true, 0);
        for id in owner.permits() {
            let end = held.remove(id);
            removed += i64::from(end.is_some());
            all_held &= end.is_some_and(|end| end > now.milliseconds());
        }
        if removed == 0 {
            return Ok(Released::NotThere);
        }
        let before = held.len();
        held.retain(|_, end| !has_ended(*end, now));
        removed += i64::try_from(before - held.len()).unwrap_or(0);
        put_ids(store, target, held);
        if available.is_none() {
            // The semaphore was removed, and its permits with it.
            return Ok(Released::NotThere);
        }
        let available = add(store, target, removed);
        let receivers = tell(store, target, available);
        Ok(if all_held {
            Released::Freed { receivers }
        } else {
            Released::NotThere
        })
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        operate(store, step)
    }
}
