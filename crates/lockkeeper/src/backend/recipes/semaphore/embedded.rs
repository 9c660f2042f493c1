//! The embedded steps of the semaphore with leased permits. They do the same as the Lua scripts in this folder.
//!
//! A permit becomes available again when its lease expires. The owner id of a hold is the concatenation of its permit
//! ids. Redis stores each id as 16 bytes, and this model stores it as hexadecimal digits.
//!
//! The main key counts the available permits. The sorted set under `permits_key` has the id of each held permit, scored
//! by its expiry. To *reclaim* is to move the expired permits from that set back to the counter.

use super::SemaphoreSteps;
use super::permits::{add, declare, leased, operate, reclaim, remove_expired};
use crate::backend::recipes::number::read_counter;
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::{Store, Value, signed};
use crate::backend::recipes::stored::NEVER;
use crate::backend::recipes::turns::priority::check_priority;
use crate::engine::{Acquire, Acquired, Busy, Operation, Outcome, Release, Released, Renew, Renewed, StepError};

impl Steps for SemaphoreSteps {
    /// Acquires one permit per id, all or none. A retry gets the same reply and never shortens the lease.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let (target, key, now) = (&*step.target, step.target.permits_key(), store.now.milliseconds());
        // A caller may declare the total number of permits, which is then stored first. `is_raised` says whether that
        // has created the semaphore or added permits.
        let is_raised = match step.total_permits {
            Some(total) => declare(store, target, total)?,
            None => false,
        };
        let Some(available) = reclaim(store, target)? else {
            // The semaphore does not exist, because its number of permits was never set.
            return Ok(Acquired::Busy(Busy::UNSET));
        };
        let held = leased(store, target);
        // A retry finds its permits already stored, so none is missing.
        let missing = signed(step.owner.permits().filter(|id| !held.contains_key(*id)).count());
        let busy_reply = (available < missing).then(|| {
            // The reply says when the next permit expires. Redisson writes `NEVER` for a permit without a lease.
            let next = held.into_values().filter(|at| *at > now && *at < NEVER).min();
            Busy::until(next.map(|at| store.now.until(at)))
        });
        // Even if enough permits are available, they may be kept for another process that has the priority.
        if missing > 0
            && let Some(busy) = check_priority(store, step, busy_reply)
        {
            return Ok(Acquired::Busy(busy));
        }
        add(store, target, -missing);
        for id in step.owner.permits() {
            store.add_score(&key, id.to_owned(), now.saturating_add_unsigned(step.lease), i64::max);
        }
        // The set of held permits must expire together with the counter.
        let expiry = store.get(target.key()).and_then(|entry| entry.expiry);
        if let Some(entry) = store.get(&key) {
            entry.expiry = expiry;
        }
        // The permits that a raised total has added are published only after a grant. Suppose that two waiters declare
        // different totals, and both find too few permits. If a busy attempt published too, each change of the total
        // could cause the next attempt, and they would wake each other forever.
        if is_raised && available > missing {
            store.publish(target.channel(), available - missing);
        }
        Ok(Acquired::WITHOUT_TOKEN)
    }

    /// Renews the permits if all are still held. It never acquires an expired permit again.
    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        let now = store.now.milliseconds();
        let earliest = now.saturating_add_unsigned(step.lease);
        // `longest` is the longest lease ever requested for this hold. A later expiry means that the clock has stepped
        // back, so it is cut.
        let latest = now.saturating_add_unsigned(step.longest.max(step.lease));
        let mut held = leased(store, &step.target);
        for id in step.owner.permits() {
            match held.get_mut(id) {
                Some(expiry) if *expiry > now => *expiry = (*expiry).clamp(earliest, latest),
                _ => return Renewed::Gone,
            }
        }
        store.update(&step.target.permits_key(), Value::Scores(held));
        Renewed::Held
    }

    /// Releases the permits. An expired one becomes available too, but the hold is then reported as lost.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, key) = (&*step.target, step.target.permits_key());
        let available = read_counter(store, target)?;
        let (mut all_held, mut removed) = (true, 0);
        for id in step.owner.permits() {
            let expiry = store.remove_score(&key, id);
            removed += i64::from(expiry.is_some());
            all_held &= expiry.is_some_and(|expiry| expiry > store.now.milliseconds());
        }
        if removed == 0 {
            return Ok(Released::NotThere);
        }
        removed += remove_expired(store, target);
        // If the counter is gone, the semaphore was removed, and the permits are not added back. Otherwise `add`
        // publishes the new count, and returns how many subscribers got it.
        let receivers = available.map(|_| add(store, target, removed));
        Ok(Released::of(receivers.filter(|_| all_held)))
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        operate(store, step)
    }
}
