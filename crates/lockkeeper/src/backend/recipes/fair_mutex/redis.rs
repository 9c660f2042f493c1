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
        let timeouts = step.target.timeout_key();
        let keys = waiter_keys(&step.target, &timeouts);
        let grace = step
            .if_busy
            .entry
            .map_or(DOES_NOT_WAIT, |waiting| waiting.grace_ms.max(1));
        Ok(grant_call(&ACQUIRE, step, window, &keys, &grace))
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
