//! The embedded steps of the semaphore with leased permits. They do the same as the Lua scripts in this folder.
//!
//! A permit becomes available again when its lease expires. The owner id of a hold is the concatenation of its permit
//! ids, and `step.owner.permits()` splits it into those ids again.
//!
//! `permits.rs` explains the two keys: the counter of available permits, and the set of leased ones.

use super::SemaphoreSteps;
use super::permits::{add, declare, operate, reclaim, remove_expired};
use crate::backend::recipes::number::read_counter;
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::{Store, signed};
use crate::backend::recipes::stored::NEVER;
use crate::backend::recipes::turns::tickets::{Demand, take_turn};
use crate::engine::{
    Acquire, Acquired, Busy, NewTtl, Operation, Outcome, Release, Released, Renew, Renewed, StepError,
};

impl Steps for SemaphoreSteps {
    /// Acquires one permit per id, all or none. A retry gets the same reply and never shortens the lease.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let target = &*step.target;

        // An acquire may *declare* the semaphore's total number of permits. That total is stored even if the acquire
        // then finds too few permits.
        let has_total_grown = match step.total() {
            Some(total) => declare(store, target, total)?,
            None => false,
        };
        let Some(available) = reclaim(store, target)? else {
            return Ok(Acquired::Busy(Busy::UNSET));
        };

        // A retry of a granted request finds its ids stored, and wants no further permits.
        let key = target.permits_key();
        let wanted = signed(
            step.owner
                .permits()
                .filter(|id| store.score(&key, id).is_none())
                .count(),
        );
        if wanted > 0
            && let Some(busy) = take_turn_at_semaphore(store, step, Demand { available, wanted })
        {
            return Ok(Acquired::Busy(busy));
        }

        add(store, target, -wanted);
        write_leases(store, step);

        // If the declared total has added permits and some are left, wake the waiters. Only a grant does this.
        // Otherwise two waiters that declare different totals would lower and raise it, and wake each other forever.
        let left = available - wanted;
        if has_total_grown && left > 0 {
            store.publish(target.channel(), left);
        }
        Ok(Acquired::WITHOUT_TOKEN)
    }

    /// Renews the permits if all are still held. It never acquires an expired permit again.
    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        let now = store.now.milliseconds();
        let key = step.target.permits_key();
        let is_held = |id| store.score(&key, id).is_some_and(|expiry| expiry > now);
        if !step.owner.permits().all(is_held) {
            return Renewed::Gone;
        }

        if let NewTtl::AtLeast(lease_ms) = step.ttl {
            for id in step.owner.permits() {
                store.add_score(&key, id.to_owned(), now.saturating_add_unsigned(lease_ms), i64::max);
            }
        }
        Renewed::Held
    }

    /// Releases the permits. An expired one becomes available too, but the hold is then reported as lost.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let target = &*step.target;
        let key = target.permits_key();
        let exists = read_counter(store, target)?.is_some();

        let mut released = 0;
        let mut were_all_held = true;
        for id in step.owner.permits() {
            let expiry = store.remove_score(&key, id);
            if expiry.is_some() {
                released += 1;
            }
            if expiry.is_none_or(|expiry| expiry <= store.now.milliseconds()) {
                were_all_held = false;
            }
        }
        if released == 0 {
            return Ok(Released::NotThere);
        }

        let reclaimed = remove_expired(store, target);
        if !exists {
            // The semaphore was removed, and adding the permits back would create it again.
            return Ok(Released::NotThere);
        }

        let receivers = add(store, target, released + reclaimed);
        Ok(if were_all_held {
            Released::Freed { receivers }
        } else {
            Released::NotThere
        })
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        operate(store, step)
    }
}

/// Returns the busy reply if too few permits are available, or if the ticket queue keeps them for earlier waiters.
fn take_turn_at_semaphore(store: &mut Store<'_>, step: &Acquire, demand: Demand) -> Option<Busy> {
    let key = step.target.permits_key();
    let are_too_few = demand.available < demand.wanted;
    let busy_reply = are_too_few.then(|| Busy::until(until_next_expiry(store, &key)));

    // A call for more than the total gets no ticket, because it would block the queue forever.
    let total = demand.available + signed(store.count_members(&key));
    if demand.wanted > total {
        return busy_reply;
    }

    take_turn(store, step.target.tickets_key(), &step.ticket_role, busy_reply, demand)
}

/// The milliseconds until the next held permit expires. A permit that Redisson holds without a lease never does.
fn until_next_expiry(store: &mut Store<'_>, key: &str) -> Option<u64> {
    let now = store.now;
    let (next, _) = store.scores(key)?.range(now.milliseconds() + 1..=NEVER - 1).next()?;
    Some(now.until(next))
}

/// Stores the caller's permit ids with their expiry. A later expiry is kept.
fn write_leases(store: &mut Store<'_>, step: &Acquire) {
    let key = step.target.permits_key();
    let expiry = store.now.milliseconds().saturating_add_unsigned(step.lease_ms);
    for id in step.owner.permits() {
        store.add_score(&key, id.to_owned(), expiry, i64::max);
    }

    // The semaphore as a whole may have a TTL, which is that of its counter. The set must not outlive the counter.
    let counter_expiry = store.get(step.target.key()).and_then(|counter| counter.expiry);
    if let Some(set) = store.get(&key) {
        set.expiry = counter_expiry;
    }
}
