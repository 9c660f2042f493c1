//! Builds the script calls of the fair mutex. To renew and to force a release, it uses the ordinary mutex's scripts.

use super::queue::FAIR_LUA;
use super::{FairMutexSteps, grace_ms};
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
        let timeouts = step.target.timeout_key();
        let keys = waiter_keys(&step.target, &timeouts);
        let waits = u64::from(step.if_busy.entry.is_some());
        Ok(grant_call(&ACQUIRE, step, window, &keys, &(grace_ms(step), waits)))
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        // A release may hand the lock off, so it needs the two keys from which fencing tokens come.
        let common = [target.key(), target.clock_key(), target.peer_token_key()];
        let timeouts = target.timeout_key();
        let keys = waiter_keys(target, &timeouts);
        Ok(RELEASE.call_joined(&common, &keys, &[&step.owner]))
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        MutexSteps.force_release(target)
    }
}

/// The last two belong to an ordinary mutex of this name, because the hand-offs of either kind could starve the other.
fn waiter_keys<'a>(target: &'a Target, timeouts: &'a str) -> [&'a str; 5] {
    [
        target.fair_queue_key(),
        timeouts,
        target.channel(),
        target.queue_key(),
        target.yield_key(),
    ]
}
