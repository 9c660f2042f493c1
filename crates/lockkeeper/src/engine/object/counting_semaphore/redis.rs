use redis::Value;

use super::CountingSemaphoreSteps;
use crate::engine::object::calls::{Call, Calls, Window};
use crate::engine::object::semaphore::{self, SHARED, operate_call, scripts_of_both};
use crate::engine::script::{NUMBER, OPENING, RECORD, Script, scripts};
use crate::engine::{Acquire, Action, IDEMPOTENCY_TTL, Operation, Outcome, Release, StepError};

scripts! { "counting_semaphore":
    ACQUIRE = "acquire" after (OPENING RECORD NUMBER SHARED);
    RELEASE = "release" after (OPENING RECORD NUMBER SHARED);
}

impl Calls for CountingSemaphoreSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [all(), scripts_of_both()].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        let (target, name) = (&*step.target, step.target.name.as_str());
        let mut command = ACQUIRE.call(4, 4, 4 * name.len() + step.owner.as_str().len() + 128);
        command
            .arg(name)
            .arg(target.permits_key())
            .arg(target.number_record_key())
            .arg(target.result_key(&step.owner))
            .arg(step.permits)
            .arg(IDEMPOTENCY_TTL)
            .arg(window.use_by)
            .arg(window.limit);
        Ok((&ACQUIRE, command))
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        let (target, name) = (&*step.target, step.target.name.as_str());
        let mut command = RELEASE.call(5, 1, 5 * name.len() + step.owner.as_str().len() + 128);
        command
            .arg(name)
            .arg(target.permits_key())
            .arg(&*target.channel)
            .arg(target.number_record_key())
            .arg(target.result_key(&step.owner))
            .arg(IDEMPOTENCY_TTL);
        Ok((&RELEASE, command))
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<Call, StepError> {
        operate_call(step, window)
    }

    fn outcome(&self, _: Action, reply: &[Value]) -> Option<Outcome> {
        semaphore::outcome(reply)
    }

    #[cfg(test)]
    fn operations(&self) -> Vec<Action> {
        vec![
            Action::TrySetPermits { permits: 3, life: None },
            Action::CountPermits,
            Action::AddPermits {
                permits: 1,
                if_there: true,
            },
            Action::DrainPermits,
            Action::RemovePermits,
        ]
    }
}
