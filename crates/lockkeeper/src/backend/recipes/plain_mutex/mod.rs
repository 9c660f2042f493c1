//! The mutex in the plain layout: a string with the owner id, as `SET name value NX PX ms` writes it.
//!
//! It shares its embedded steps with the [`mutex`](super::mutex), and its queue works in the same way. But an
//! uncontended hold is released without reading the queue, which keeps that step as cheap as a compare-and-delete.

use super::calls::{Calls, RenewalPart, Window, grant_call, renew_locks_call};
use super::mutex::{HANDOFF_LUA, MUTEX_LUA, MutexSteps, PLAIN_YIELD_RATIO, cooldown_call};
use super::number::NUMBER_LUA;
use crate::backend::recipes::script::{Script, ScriptCall, library, scripts};
use crate::engine::{Acquire, ObjectSpec, Operation, Release, StepError, Target};

pub(super) struct PlainMutexSteps;

scripts! { "plain_mutex" with [NUMBER_LUA, MUTEX_LUA, library!("layout.lua", PLAIN_YIELD_RATIO), HANDOFF_LUA];
    ACQUIRE = "acquire";
    WAIT = "wait";
    RENEW = "renew";
    RELEASE = "release";
    RELEASE_TO_QUEUE = "release_to_queue";
    ACQUIRE_BATCH = "acquire_batch";
    RELEASE_BATCH = "release_batch";
    COOLDOWN = "cooldown";
    FORCE_RELEASE = "force_release";
}

impl Calls for PlainMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        SCRIPTS.to_vec()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let (target, kind_record) = (&*step.target, step.target.kind_record_key());
        if let Some(entry) = step.queue_entry() {
            let keys = [&*target.queue_key, &target.yield_key, &kind_record];
            return Ok(grant_call(&WAIT, step, window, &keys, &entry.entry(&step.owner)));
        }
        let keys = [&*kind_record, &target.yield_key];
        let keys = if step.queues_later() { &keys } else { &keys[..1] };
        Ok(grant_call(&ACQUIRE, step, window, keys, &None::<&str>))
    }

    fn renewal(&self, _: &ObjectSpec) -> &'static Script {
        &RENEW
    }

    fn renew(&self, batch: &[RenewalPart<'_>], window: Window) -> ScriptCall {
        renew_locks_call(&RENEW, None, batch, window)
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let keys = [target.key(), &target.channel];
        Ok(match step.cooldown {
            Some(cooldown) => cooldown_call(&COOLDOWN, &keys, step, cooldown),
            None if !step.skips_queue() => {
                let more = [
                    &*target.queue_key,
                    &target.token_key,
                    &target.peer_token_key,
                    &target.yield_key,
                ];
                let entry = step.queue_entry.map(|entry| entry.entry(&step.owner));
                RELEASE_TO_QUEUE.call_joined(&keys, &more, &[&step.owner, &entry.unwrap_or_default()])
            }
            None => RELEASE.call(&keys, &[&step.owner, &step.needs_time.then_some("")]),
        })
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        Ok(FORCE_RELEASE.call(&[target.key(), &target.channel, &target.kind_record_key()], &[]))
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<ScriptCall, StepError> {
        MutexSteps.operate(step, window)
    }
}
