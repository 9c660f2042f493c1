//! The script calls of the mutex in Redisson's layout.

use super::hand_off::HANDOFF_LUA;
use super::{MUTEX_LUA, MutexSteps};
use crate::backend::recipes::calls::{Calls, RENEW, Window, grant_call};
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::backend::recipes::stored::cooldown_marker;
use crate::backend::recipes::turns::priority::priority_terms;
use crate::backend::recipes::turns::yielding::yield_terms;
use crate::engine::{Acquire, Action, Cooldown, Operation, Release, StepError, Target};

scripts! { "mutex" with [MUTEX_LUA, HANDOFF_LUA];
    ACQUIRE = "acquire";
    WAIT = "wait";
    RELEASE = "release";
    ACQUIRE_BATCH = "acquire_batch";
    RELEASE_BATCH = "release_batch";
    COOLDOWN = "cooldown";
    FORCE_RELEASE = "force_release";
    RAISE_TOKEN = "raise_token";
}

impl Calls for MutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let (queue_key, yield_key) = (step.target.queue_key(), step.target.yield_key());
        Ok(match step.queue_entry() {
            Some(entry) => grant_call(&WAIT, step, window, &[queue_key, yield_key], &entry.entry(&step.owner)),
            None => grant_call(
                &ACQUIRE,
                step,
                window,
                &[yield_key],
                &(yield_terms(step), priority_terms(step)),
            ),
        })
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let (target, fair_queue) = (&*step.target, step.target.fair_queue_key());
        if let Some(cooldown) = step.cooldown {
            let keys = [target.key(), target.channel(), fair_queue];
            return Ok(cooldown_call(&COOLDOWN, &keys, step, cooldown));
        }
        let keys = [
            target.key(),
            target.channel(),
            target.queue_key(),
            target.clock_key(),
            target.peer_token_key(),
            target.yield_key(),
            fair_queue,
        ];
        let entry = step.queue_entry.map(|entry| entry.entry(&step.owner));
        Ok(RELEASE.call(&keys, &[&step.owner, &entry.unwrap_or_default()]))
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        Ok(FORCE_RELEASE.call(&[target.key(), target.channel(), target.fair_queue_key()], &[]))
    }

    fn operate(&self, step: &Operation, _: Window) -> Result<ScriptCall, StepError> {
        raise_call(&RAISE_TOKEN, step)
    }
}

/// Calls the script of either layout that adopts the token of a quorum.
pub(crate) fn raise_call(script: &'static Script, step: &Operation) -> Result<ScriptCall, StepError> {
    let (target, owner) = (&step.target, &step.idempotency_key);
    let Action::RaiseToken { token, granted_at } = step.action else {
        return Err(StepError::not_offered(target));
    };
    let keys = [target.key(), target.clock_key()];
    Ok(script.call_joined(&keys, target.grant_key().as_slice(), &[&token, owner, &granted_at]))
}

/// Calls the cooldown script of either layout.
pub(crate) fn cooldown_call(script: &'static Script, keys: &[&str], step: &Release, cooldown: Cooldown) -> ScriptCall {
    let marker = cooldown_marker(&step.owner);
    script.call(keys, &[&step.owner, &marker, &cooldown.until(), &cooldown.period])
}
