use super::ElectionSteps;
use crate::engine::object::calls::{Call, Calls, RENEW, Window, add_grant};
use crate::engine::script::{GRANT, OPENING, Script, scripts};
use crate::engine::{Acquire, Release, StepError, Target};

scripts! { "election":
    ACQUIRE = "acquire" then GRANT;
    RELEASE = "release" after (OPENING);
    FORCE_RELEASE = "force_release" after (OPENING);
}

impl Calls for ElectionSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [all(), vec![&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        let target = &*step.target;
        let candidate = step.candidate.as_deref().unwrap_or_default();
        let size = 4 * target.token_key.len() + step.owner.as_str().len() + candidate.len() + 96;
        let mut command = ACQUIRE.call(4, 7, size);
        command
            .arg(target.name.as_str())
            .arg(&target.token_key)
            .arg(&target.peer_token_key)
            .arg(&*target.channel);
        add_grant(&mut command, step, window);
        command.arg(candidate);
        Ok((&ACQUIRE, command))
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        let (target, owner) = (&*step.target, step.owner.as_str());
        let mut command = RELEASE.call(2, 1, target.name.as_str().len() + target.channel.len() + owner.len());
        command.arg(target.name.as_str()).arg(&*target.channel).arg(owner);
        Ok((&RELEASE, command))
    }

    fn force_release(&self, target: &Target) -> Result<Call, StepError> {
        let mut command = FORCE_RELEASE.call(2, 0, target.name.as_str().len() + target.channel.len());
        command.arg(target.name.as_str()).arg(&*target.channel);
        Ok((&FORCE_RELEASE, command))
    }
}
