use redis::Cmd;

use super::FairMutexSteps;
use crate::engine::object::calls::{Call, Calls, RENEW, Window, add_grant};
use crate::engine::script::{DATA, GRANT, OPENING, SIGNAL, Script, scripts};
use crate::engine::{Acquire, Release, StepError, Target};

const SHARED: &str = include_str!("shared.lua");

scripts! { "fair_mutex":
    ACQUIRE = "acquire" after (DATA SHARED) then GRANT;
    RELEASE = "release" after (OPENING SHARED SIGNAL);
    FORCE_RELEASE = "force_release" after (OPENING DATA SHARED SIGNAL);
}

impl Calls for FairMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [all(), vec![&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        let target = &*step.target;
        let mut command = ACQUIRE.call(6, 7, size(target) + target.token_key.len() * 2);
        command
            .arg(target.name.as_str())
            .arg(&target.token_key)
            .arg(&target.peer_token_key)
            .arg(target.fair_queue_key())
            .arg(target.timeout_key())
            .arg(&*target.channel);
        add_grant(&mut command, step, window);
        command.arg(step.waiting.map_or(0, |waiting| waiting.grace.max(1)));
        Ok((&ACQUIRE, command))
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        let mut command = freeing_call(&step.target, &RELEASE);
        command.arg(step.owner.as_str());
        Ok((&RELEASE, command))
    }

    fn force_release(&self, target: &Target) -> Result<Call, StepError> {
        Ok((&FORCE_RELEASE, freeing_call(target, &FORCE_RELEASE)))
    }
}

fn freeing_call(target: &Target, script: &Script) -> Cmd {
    let mut command = script.call(4, 1, size(target));
    command
        .arg(target.name.as_str())
        .arg(target.fair_queue_key())
        .arg(target.timeout_key())
        .arg(&*target.channel);
    command
}

fn size(target: &Target) -> usize {
    target.name.as_str().len() * 4 + 160
}
