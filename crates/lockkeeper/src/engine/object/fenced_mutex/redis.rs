use super::FencedMutexSteps;
use crate::engine::object::calls::{Call, Calls, RENEW, Window};
use crate::engine::object::mutex::{self, MutexSteps, OUTSIDE};
use crate::engine::script::{DATA, Script, scripts};
use crate::engine::{Acquire, Release, StepError, Target};

scripts! { "fenced_mutex":
    ACQUIRE = "acquire" after (DATA OUTSIDE);
}

impl Calls for FencedMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [all(), mutex::freeing_scripts(), vec![&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        let target = &*step.target;
        let (name, owner) = (target.name.as_str(), step.owner.as_str());
        let mut command = ACQUIRE.call(4, 4, 4 * name.len() + owner.len() + 160);
        command
            .arg(name)
            .arg(&target.token_key)
            .arg(&target.peer_token_key)
            .arg(&target.yield_key)
            .arg(owner)
            .arg(step.lease)
            .arg(window.use_by)
            .arg(window.limit);
        Ok((&ACQUIRE, command))
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        MutexSteps.release(step)
    }

    fn force_release(&self, target: &Target) -> Result<Call, StepError> {
        MutexSteps.force_release(target)
    }
}
