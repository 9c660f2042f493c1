use redis::{Cmd, Value};

use super::LATCH_END_TTL;
use super::LatchSteps;
use crate::engine::object::calls::{Call, Calls, Window};
use crate::engine::object::number::NUMBER_RECORD_TTL;
use crate::engine::script::{NUMBER, OPENING, RECORD, Script, scripts};
use crate::engine::{Action, IDEMPOTENCY_TTL, Operation, Outcome, StepError, Target};

const SHARED: &str = include_str!("shared.lua");
const CHANGE: &str = include_str!("shared_change.lua");

scripts! { "latch":
    SET_COUNT = "set_count" after (OPENING RECORD NUMBER SHARED CHANGE);
    COUNT_DOWN = "count_down" after (OPENING RECORD NUMBER SHARED CHANGE);
    REMOVE = "remove" after (OPENING RECORD NUMBER SHARED CHANGE);
    COUNT = "count" after (OPENING RECORD NUMBER SHARED);
    AWAIT = "await" after (OPENING RECORD NUMBER SHARED);
}

impl Calls for LatchSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        all()
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<Call, StepError> {
        let target = &*step.target;
        let (script, life, count) = match step.action {
            Action::SetCount(count) => (&*SET_COUNT, Some(NUMBER_RECORD_TTL), Some(count)),
            Action::CountDown => (&*COUNT_DOWN, Some(NUMBER_RECORD_TTL), None),
            Action::RemoveLatch => (&*REMOVE, None, None),
            Action::Count => return Ok((&COUNT, call(&COUNT, 3, 0, target))),
            Action::AwaitLatch { since } => {
                let mut command = call(&AWAIT, 4, 1, target);
                command.arg(target.latch_record_key()).arg(since);
                return Ok((&AWAIT, command));
            }
            _ => return Err(StepError::not_offered(target)),
        };
        let mut command = call(script, 6, 6, target);
        command
            .arg(&*target.channel)
            .arg(target.result_key(&step.mark))
            .arg(target.latch_record_key())
            .arg(window.use_by)
            .arg(window.limit)
            .arg(IDEMPOTENCY_TTL)
            .arg(LATCH_END_TTL);
        for argument in [life, count].into_iter().flatten() {
            command.arg(argument);
        }
        Ok((script, command))
    }

    fn outcome(&self, _: Action, reply: &[Value]) -> Option<Outcome> {
        match reply {
            [Value::Int(number)] => Some(Outcome::Number(*number)),
            [Value::Int(count), Value::Int(left)] => Some(Outcome::Latch {
                count: *count,
                time_left: u64::try_from(*left).ok(),
            }),
            _ => None,
        }
    }

    #[cfg(test)]
    fn operations(&self) -> Vec<Action> {
        vec![
            Action::SetCount(3),
            Action::Count,
            Action::AwaitLatch { since: 1 },
            Action::CountDown,
            Action::RemoveLatch,
        ]
    }
}

/// A call with the keys that every step looks at.
fn call(script: &Script, keys: usize, arguments: usize, target: &Target) -> Cmd {
    let name = target.name.as_str();
    let mut command = script.call(keys, arguments, keys * (name.len() + 32) + 16 * arguments);
    command
        .arg(name)
        .arg(target.permits_key())
        .arg(target.number_record_key());
    command
}
