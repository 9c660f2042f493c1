//! The embedded steps of the counting semaphore. They do the same as the Lua scripts in this folder.
//!
//! Its permits have no owner, so the counter cannot show whether an acquire has already run. Each grant therefore
//! writes a key with the acquire's owner id, which lasts for as long as a retry may arrive. That key has the number of
//! permits granted. With it, a retry takes no further permits, and a cancelled acquire can be undone.

use super::CountingSemaphoreSteps;
use crate::backend::recipes::number::read_counter;
use crate::backend::recipes::semaphore::{SemaphoreSteps, add};
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::Store;
use crate::backend::recipes::turns::tickets::{Demand, take_turn};
use crate::engine::{Acquire, Acquired, Busy, IDEMPOTENCY_TTL_MS, Operation, Outcome, Release, Released, StepError};

/// Stored in place of the number of permits once an owner id is revoked.
const REVOKED: i64 = 0;

impl Steps for CountingSemaphoreSteps {
    /// Acquires permits, all or none. A retry gets the same reply, and a revoked owner id gets nothing.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let target = &*step.target;
        let key = step.target.result_key(&step.owner);

        // These permits never expire, so a busy reply has no time left to report.
        let busy = Busy::until(None);
        if let Some(granted) = store.number(&key) {
            return Ok(if granted > 0 {
                Acquired::WITHOUT_TOKEN
            } else {
                Acquired::Busy(busy)
            });
        }

        let wanted = i64::from(step.permits);
        let available = read_counter(store, target)?.unwrap_or(0);
        let demand = Demand { available, wanted };
        let busy_reply = (available < wanted).then_some(busy);
        if let Some(busy) = take_turn(store, target.tickets_key(), &step.ticket_role, busy_reply, demand) {
            return Ok(Acquired::Busy(busy));
        }

        add(store, target, -wanted);
        store.put_text(&key, &wanted.to_string(), IDEMPOTENCY_TTL_MS);
        Ok(Acquired::WITHOUT_TOKEN)
    }

    /// Undoes a cancelled acquire, and revokes its owner id so that a late request gets nothing.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let target = &*step.target;
        let key = step.target.result_key(&step.owner);
        let exists = read_counter(store, target)?.is_some();
        let granted = store.number(&key).filter(|granted| *granted != REVOKED);
        store.put_text(&key, &REVOKED.to_string(), IDEMPOTENCY_TTL_MS);
        let Some(granted) = granted else {
            return Ok(Released::NotThere);
        };

        // Return the permits, unless the semaphore has been removed.
        let receivers = if exists { add(store, target, granted) } else { 0 };
        Ok(Released::Freed { receivers })
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        SemaphoreSteps.operate(store, step)
    }
}
