use redis::Cmd;

use super::PlainMutexSteps;
use crate::engine::object::calls::{Call, Calls, Part, Window, add_grant, renew_command};
use crate::engine::object::mutex::MutexSteps;
use crate::engine::script::{GRANT, OPENING, RECORD, RENEWAL, Script, scripts};
use crate::engine::{Acquire, ObjectSpec, Operation, Release, StepError, Target, cooldown_marker};

scripts! { "plain_mutex":
    ACQUIRE = "acquire" after (RECORD) then GRANT;
    RENEW = "renew" then RENEWAL;
    RELEASE = "release";
    REST = "rest" after (OPENING);
    FORCE_RELEASE = "force_release" after (RECORD);
}

impl Calls for PlainMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        all()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        let (target, owner) = (&*step.target, step.owner.as_str());
        let mut command = ACQUIRE.call(4, 6, 4 * target.token_key.len() + owner.len() + 96);
        command
            .arg(target.name.as_str())
            .arg(&target.token_key)
            .arg(&target.peer_token_key)
            .arg(target.number_record_key());
        add_grant(&mut command, step, window);
        Ok((&ACQUIRE, command))
    }

    fn renewal(&self, _: &ObjectSpec) -> &'static Script {
        &RENEW
    }

    fn renew(&self, batch: &[Part<'_>], window: Window) -> Cmd {
        renew_command(&RENEW, None, batch, window)
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        let (target, owner) = (&*step.target, step.owner.as_str());
        let (name, channel) = (target.name.as_str(), &*target.channel);
        let Some(cooldown) = step.cooldown else {
            let mut command = RELEASE.call(2, 1, name.len() + channel.len() + owner.len());
            command.arg(name).arg(channel).arg(owner);
            return Ok((&RELEASE, command));
        };
        let mut command = REST.call(2, 4, name.len() + channel.len() + 2 * owner.len() + 72);
        command
            .arg(name)
            .arg(channel)
            .arg(owner)
            .arg(cooldown_marker(&step.owner))
            .arg(cooldown.until)
            .arg(cooldown.longest);
        Ok((&REST, command))
    }

    fn force_release(&self, target: &Target) -> Result<Call, StepError> {
        let name = target.name.as_str();
        let mut command = FORCE_RELEASE.call(3, 0, 2 * name.len() + target.channel.len() + 24);
        command.arg(name).arg(&*target.channel).arg(target.number_record_key());
        Ok((&FORCE_RELEASE, command))
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<Call, StepError> {
        MutexSteps.operate(step, window)
    }
}
