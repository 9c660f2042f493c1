//! The script calls of the multi mutex. One call covers all names; a cluster sends one per slot.

use super::MultiMutexSteps;
use crate::backend::recipes::calls::{Calls, RENEW, Window};
use crate::backend::recipes::mutex::MUTEX_LUA;
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::engine::{Acquire, Release, StepError, Target};

scripts! { "multi_mutex" with [MUTEX_LUA];
    ACQUIRE = "acquire";
    RELEASE = "release";
}

impl Calls for MultiMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let members = &step.target.members;
        let mut keys: Vec<_> = members.iter().map(Target::key).collect();
        keys.extend(members.iter().map(Target::peer_token_key));
        keys.extend(members.iter().map(Target::channel));
        keys.extend(members.iter().map(Target::fair_queue_key));
        keys.extend(members.first().map(Target::clock_key));
        Ok(ACQUIRE.call(&keys, &[&step.owner, &step.lease, &window]))
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let members = &step.target.members;
        let mut keys: Vec<_> = members.iter().map(Target::key).collect();
        keys.extend(members.iter().map(Target::channel));
        keys.extend(members.iter().map(Target::fair_queue_key));
        Ok(RELEASE.call(&keys, &[&step.owner]))
    }
}
