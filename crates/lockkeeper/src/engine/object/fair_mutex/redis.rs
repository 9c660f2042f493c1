//! The script calls of the fair mutex.

use super::FairMutexSteps;
use super::queue::FAIR_LUA;
use crate::engine::object::calls::{Calls, RENEW, Window, grant_call};
use crate::engine::object::mutex::MUTEX_LUA;
use crate::engine::script::{Script, ScriptArg, ScriptCall, scripts};
use crate::engine::{Acquire, Release, StepError, Target};

scripts! { "fair_mutex" with [MUTEX_LUA, FAIR_LUA];
    ACQUIRE = "acquire";
    RELEASE = "release";
    FORCE_RELEASE = "force_release";
}

impl Calls for FairMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let keys = [&*target.fair_queue_key(), &target.timeout_key(), &target.channel];
        let grace = step.waiting.map_or(0, |waiting| waiting.grace.max(1));
        Ok(grant_call(&ACQUIRE, step, window, &keys, &grace))
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        Ok(release_call(&RELEASE, &step.target, &[&step.owner]))
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        Ok(release_call(&FORCE_RELEASE, target, &[]))
    }
}

fn release_call(script: &'static Script, target: &Target, arguments: &[&dyn ScriptArg]) -> ScriptCall {
    let (queue, timeouts) = (target.fair_queue_key(), target.timeout_key());
    script.call(&[target.key(), &queue, &timeouts, &target.channel], arguments)
}
