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

impl Calls for FairMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&RENEW, &FORCE_RELEASE]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let (queue, timeouts) = (target.fair_queue_key(), target.timeout_key());
        let keys = [queue, &timeouts, target.channel(), target.queue_key()];
        let grace = step.waiting.map_or(0, |waiting| waiting.grace.max(1));
        Ok(grant_call(&ACQUIRE, step, window, &keys, &grace))
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let (queue, timeouts) = (target.fair_queue_key(), target.timeout_key());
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
