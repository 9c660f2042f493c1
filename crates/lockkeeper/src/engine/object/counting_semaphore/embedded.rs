//! The plain semaphore, whose permits are nobody's: who takes some is only remembered until no copy of its request can come any more.

use super::CountingSemaphoreSteps;
use crate::base::owner::Owner;
use crate::engine::object::semaphore::{add, available, number, operate, tell};
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::{
    Acquire, Acquired, Busy, IDEMPOTENCY_TTL, Operation, Outcome, Release, Released, StepError, Target,
};

impl Steps for CountingSemaphoreSteps {
    /// Takes permits of the plain semaphore. The owner that has them already gets the same answer again, and one that has
    /// given them up gets none.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let target = &*step.target;
        let granted = Acquired::Granted {
            first_token: 0,
            block: 1,
        };
        let busy = Acquired::Busy(Busy::until(None));
        if let Some(taken) = taken(store, target, &step.owner) {
            return Ok(if taken > 0 { granted } else { busy });
        }
        let wanted = i64::from(step.permits);
        if available(store, target)?.unwrap_or(0) < wanted {
            return Ok(busy);
        }
        add(store, target, -wanted);
        remember(store, target, &step.owner, wanted);
        Ok(granted)
    }

    /// Undoes an acquire of the plain semaphore whose caller does not want it any more, and lets no late copy of it take anything.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, owner) = (&*step.target, &step.owner);
        let available = available(store, target)?;
        let taken = taken(store, target, owner).unwrap_or(0);
        remember(store, target, owner, 0);
        if taken == 0 {
            return Ok(Released::NotThere);
        }
        let receivers = match available {
            // It was removed meanwhile.
            None => 0,
            Some(_) => {
                let available = add(store, target, taken);
                tell(store, target, available)
            }
        };
        Ok(Released::Freed { receivers })
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        operate(store, step)
    }
}

fn taken(store: &mut Store<'_>, target: &Target, owner: &Owner) -> Option<i64> {
    number(&store.get(&target.result_key(owner))?.value)
}

fn remember(store: &mut Store<'_>, target: &Target, owner: &Owner, taken: i64) {
    store.put_for(
        &target.result_key(owner),
        Value::Text(taken.to_string()),
        IDEMPOTENCY_TTL,
    );
}
