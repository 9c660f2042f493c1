//! The mutex whose token is stored in Redisson's token key, which never expires. Only its acquire step is its own.

use super::calls::{Calls, RENEW, Window};
use super::mutex::{self, MUTEX_LUA, MutexSteps};
use super::steps::Steps;
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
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
            store.put(&step.target.peer_token_key, Value::Text(token.to_string()), None);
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

scripts! { "fenced_mutex" with [MUTEX_LUA];
    ACQUIRE = "acquire";
}

impl Calls for FencedMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&mutex::RELEASE, &mutex::FORCE_RELEASE, &RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let keys = [target.key(), &target.token_key, &target.peer_token_key];
        Ok(ACQUIRE.call(&keys, &[&step.owner, &step.lease, &window]))
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        Calls::release(&MutexSteps, step)
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        Calls::force_release(&MutexSteps, target)
    }
}
