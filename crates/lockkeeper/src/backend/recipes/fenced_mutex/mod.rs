//! The mutex whose token is stored in Redisson's token key, which never expires. Only its acquire step is its own.

#[cfg(feature = "redis")]
mod redis;

use super::mutex::{self, MutexSteps};
use super::steps::Steps;
use crate::backend::recipes::store::{Store, Value, token};
use crate::engine::{Acquire, Acquired, Release, Released, Renew, Renewed, StepError, Target};

pub(super) struct FencedMutexSteps;

impl Steps for FencedMutexSteps {
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        mutex::acquire(store, step, |store, step, is_holder| {
            // A holder keeps the last token, because no other was granted during its hold.
            if is_holder && let Some(token @ 1..) = token::peer_token(store, &step.target)? {
                return Ok(Acquired::granted(token, 1));
            }
            let token = token::next_block(store, &step.target, 1)?.first;
            store.put(step.target.peer_token_key(), Value::Text(token.to_string()), None);
            Ok(Acquired::granted(token, 1))
        })
    }

    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        mutex::renew(store, &step.target, step)
    }

    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        Steps::release(&MutexSteps, store, step)
    }

    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        Steps::force_release(&MutexSteps, store, target)
    }
}
