//! Builds the script calls of the fair mutex. To renew and to force a release, it uses the ordinary mutex's scripts.

use super::FairMutexSteps;
use super::queue::FAIR_LUA;
use crate::backend::recipes::calls::{Calls, RENEW, Window, grant_call};
use crate::backend::recipes::mutex::{FORCE_RELEASE, MUTEX_LUA, MutexSteps};
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::engine::{Acquire, Release, StepError, Target};

scripts! { "fair_mutex" with [MUTEX_LUA, FAIR_LUA];
    ACQUIRE = "acquire";
    RELEASE = "release";
}

/// Sent in place of the grace of a waiter.
const DOES_NOT_WAIT: u64 = 0;

impl Calls for FairMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&RENEW, &FORCE_RELEASE]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let (queue, timeouts) = (target.fair_queue_key(), target.timeout_key());
        // The last two belong to an ordinary mutex of this name, whose hand-offs would starve a caller that only tries.
        let keys = [
            queue,
            &timeouts,
            target.channel(),
            target.queue_key(),
            target.yield_key(),
        ];
        let grace = step.if_busy.entry.map_or(DOES_NOT_WAIT, |waiting| waiting.grace.max(1));
        Ok(grant_call(&ACQUIRE, step, window, &keys, &grace))
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let (queue, timeouts) = (target.fair_queue_key(), target.timeout_key());
        // A release may hand the lock off, so it needs the two keys from which fencing tokens come. It also checks the
        // queue and the yield key of an ordinary mutex of this name, whose waiters a hand-off would starve.
        let common = [target.key(), target.clock_key(), target.peer_token_key()];
        let keys = [
            queue,
            &timeouts,
            target.channel(),
            target.queue_key(),
            target.yield_key(),
        ];
        Ok(RELEASE.call_joined(&common, &keys, &[&step.owner]))
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        MutexSteps.force_release(target)
    }
}
