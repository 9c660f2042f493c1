use super::FencedMutexSteps;
use crate::engine::object::mutex;
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::token;
use crate::engine::{Acquire, Acquired, Release, Released, Renew, Renewed, StepError, Target};

impl Steps for FencedMutexSteps {
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        mutex::acquire(store, step, |store, step, is_held| {
            if is_held {
                token::same_fence(store, &step.target)
            } else {
                token::new_fence(store, &step.target)
            }
        })
    }

    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        mutex::renew(store, &step.target, step)
    }

    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        mutex::release(store, step)
    }

    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        mutex::force_release(store, target)
    }
}
