//! Builds the script calls of the counting semaphore. For its operations, it uses the scripts of the other semaphore.

use super::CountingSemaphoreSteps;
use crate::backend::recipes::calls::{Calls, RETURN_TICKET, Window, counter_call, queue_arguments};
use crate::backend::recipes::number::NUMBER_LUA;
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::backend::recipes::semaphore::{SEMAPHORE_LUA, SHARED_SCRIPTS, SemaphoreSteps};
use crate::engine::{Acquire, Operation, Release, StepError};

scripts! { "counting_semaphore" with [NUMBER_LUA, SEMAPHORE_LUA];
    ACQUIRE = "acquire";
    RELEASE = "release";
}

impl Calls for CountingSemaphoreSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, SHARED_SCRIPTS, &[&RETURN_TICKET]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let keys = [&*step.target.result_key(&step.owner), step.target.tickets_key()];
        let terms = queue_arguments(step);
        Ok(counter_call(
            &ACQUIRE,
            &step.target,
            &keys,
            &[&step.permits, &window, &terms],
        ))
    }

    /// Undoes a cancelled acquire, by returning as many permits as its result key says.
    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let keys = [step.target.channel(), &step.target.result_key(&step.owner)];
        Ok(counter_call(&RELEASE, &step.target, &keys, &[]))
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<ScriptCall, StepError> {
        SemaphoreSteps.operate(step, window)
    }
}
