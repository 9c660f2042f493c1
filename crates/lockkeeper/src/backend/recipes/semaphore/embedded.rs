//! The embedded steps of the semaphore with leased permits. They do the same as the Lua scripts in this folder.
//!
//! A permit becomes available again when its lease expires. The owner id of a hold is the concatenation of its permit
//! ids, and `step.owner.permits()` splits it into those ids again.

use super::SemaphoreSteps;
use super::permits::{add, declare, leased, operate, reclaim, remove_expired};
use crate::backend::recipes::number::read_counter;
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::{Store, Value, signed};
use crate::backend::recipes::stored::NEVER;
use crate::backend::recipes::turns::tickets::{Demand, take_turn};
use crate::engine::{
    Acquire, Acquired, Busy, Operation, Outcome, Release, Released, Renew, Renewed, StepError, TicketRole,
};

impl Steps for SemaphoreSteps {
    /// Acquires one permit per id, all or none. A retry gets the same reply and never shortens the lease.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let (target, key, now) = (&*step.target, step.target.permits_key(), store.now.milliseconds());
        // An acquire may *declare* the semaphore's total number of permits. That total is stored even if the acquire
        // then finds too few permits.
        let is_raised = match step.total_permits {
            Some(total) => declare(store, target, total)?,
            None => false,
        };
        let Some(available) = reclaim(store, target)? else {
            return Ok(Acquired::Busy(Busy::UNSET));
        };
        let held = leased(store, target);
        // A retry of a granted request finds its ids stored, and takes no further permits.
        let missing = signed(step.owner.permits().filter(|id| !held.contains_key(*id)).count());
        let demand = Demand {
            available,
            wanted: missing,
        };

        // A call for more than the total would block the queue forever.
        let total = available + signed(held.len());
        let role = if missing <= total {
            &step.ticket_role
        } else {
            &TicketRole::Ignores
        };

        let busy_reply = (available < missing).then(|| {
            // The reply says when the next held permit expires. That leaves out the permits that Redisson holds without
            // a lease, whose expiry is `NEVER`.
            let next = held.into_values().filter(|at| *at > now && *at < NEVER).min();
            Busy::until(next.map(|at| store.now.until(at)))
        });
        if missing > 0
            && let Some(busy) = take_turn(store, target.tickets_key(), role, busy_reply, demand)
        {
            return Ok(Acquired::Busy(busy));
        }
        add(store, target, -missing);
        for id in step.owner.permits() {
            store.add_score(&key, id.to_owned(), now.saturating_add_unsigned(step.lease), i64::max);
        }
        // The semaphore as a whole may have a TTL, which is that of its counter. Give the set of held permits the same
        // one, so that the set does not outlive the counter.
        let expiry = store.get(target.key()).and_then(|entry| entry.expiry);
        if let Some(entry) = store.get(&key) {
            entry.expiry = expiry;
        }
        // If the declared total has added permits and some are left, wake the waiters. A busy attempt must not do this.
        // Suppose that waiter A declares a total of 2, waiter B declares 3, and both find too few permits. B's attempt
        // raises the total, and would wake both. A's next attempt lowers it, B's raises it again, and so on forever.
        if is_raised && available > missing {
            store.publish(target.channel(), available - missing);
        }
        Ok(Acquired::WITHOUT_TOKEN)
    }

    /// Renews the permits if all are still held. It never acquires an expired permit again.
    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        let now = store.now.milliseconds();
        let earliest = now.saturating_add_unsigned(step.lease);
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
        // Without a counter the semaphore was removed, and adding the permits back would create it again.
        let receivers = available.map(|_| add(store, target, removed));
        Ok(Released::of(receivers.filter(|_| all_held)))
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        operate(store, step)
    }
}
