//! Builds the script calls of the mutex in the plain layout.

use super::PlainMutexSteps;
use crate::backend::recipes::calls::{Calls, RETURN_TICKET, Window, grant_call, queue_arguments, uncontended_call};
use crate::backend::recipes::library::library;
use crate::backend::recipes::mutex::{raise_call, transfer_call};
use crate::backend::recipes::number::NUMBER_LUA;
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::backend::recipes::turns::yielding::yield_terms;
use crate::engine::{Acquire, ObjectSpec, Operation, Release, StepError, Target};

// The counter of a semaphore or latch is a string too. `NUMBER_LUA` reads the kind record, which tells it from a lock.
scripts! { "plain_mutex" with [NUMBER_LUA, library!("shared.lua")];
    ACQUIRE = "acquire";
    ACQUIRE_UNCONTENDED = "acquire_uncontended";
    RENEW = "renew";
    RELEASE = "release";
    RELEASE_UNCONTENDED = "release_uncontended";
    FORCE_RELEASE = "force_release";
    RAISE_TOKEN = "raise_token";
    TRANSFER = "transfer";
}

impl Calls for PlainMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&RETURN_TICKET]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let kind_record = step.target.kind_record_key();
        if let Some(from) = &step.from {
            let keys = [step.target.grant_key(), &kind_record];
            return Ok(transfer_call(&TRANSFER, step, from, window, &keys));
        }

        let keys = [
            &*kind_record,
            step.target.yield_key(),
            step.target.grant_key(),
            step.target.tickets_key(),
        ];
        Ok(grant_call(
            &ACQUIRE,
            step,
            window,
            &keys,
            &(yield_terms(step).arguments(), queue_arguments(step)),
        ))
    }

    fn acquire_uncontended(&self, step: &Acquire, window: Window) -> Option<ScriptCall> {
        Some(uncontended_call(&ACQUIRE_UNCONTENDED, step, window))
    }

    fn renewal(&self, _: &ObjectSpec) -> &'static Script {
        &RENEW
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        Ok(release_call(&RELEASE, step))
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        Ok(FORCE_RELEASE.call(
            &[
                target.key(),
                target.channel(),
                &target.kind_record_key(),
                target.grant_key(),
            ],
            &[],
        ))
    }

    fn operate(&self, step: &Operation, _: Window) -> Result<ScriptCall, StepError> {
        raise_call(&RAISE_TOKEN, step)
    }
}

fn release_call(script: &'static Script, step: &Release) -> ScriptCall {
    let target = &*step.target;
    let keys = [target.key(), target.channel(), target.yield_key(), target.grant_key()];
    let note = target.note_key_of(&step.owner);
    script.call_joined(&keys, note.as_deref().as_slice(), &[&step.owner])
}

/// Builds the call of the cheap release script, which the engine tries first if the lock seems to have no waiters.
pub(crate) fn release_uncontended_call(step: &Release) -> ScriptCall {
    release_call(&RELEASE_UNCONTENDED, step)
}
