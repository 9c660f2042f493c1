//! Builds the script calls of the latch.

use super::{LATCH_LUA, LatchSteps};
use crate::backend::recipes::calls::{Calls, Window, counter_call};
use crate::backend::recipes::number::NUMBER_LUA;
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::engine::{Action, Operation, StepError};

scripts! { "latch" with [NUMBER_LUA, LATCH_LUA];
    SET_COUNT = "set_count";
    COUNT_DOWN = "count_down";
    REMOVE = "remove";
    COUNT = "count";
    AWAIT = "await";
}

impl Calls for LatchSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        SCRIPTS.to_vec()
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let channel = step.target.channel();
        let result = &target.result_key(&step.idempotency_key);
        let end = &target.end_record_key();

        Ok(match step.action {
            Action::SetCount(count) => counter_call(&SET_COUNT, target, &[channel, result], &[&window, &count]),
            Action::CountDown => counter_call(&COUNT_DOWN, target, &[channel, result, end], &[&window]),
            Action::RemoveLatch => counter_call(&REMOVE, target, &[channel, result, end], &[&window]),
            Action::Count => counter_call(&COUNT, target, &[], &[]),
            Action::AwaitLatch { since } => counter_call(&AWAIT, target, &[end], &[&since.unwrap_or(0)]),
            _ => return Err(StepError::not_offered(target)),
        })
    }
}
