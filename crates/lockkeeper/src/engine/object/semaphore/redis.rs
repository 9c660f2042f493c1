//! Steps that change or count the permits are the same for both semaphores.

use redis::{Cmd, Value};

use super::SemaphoreSteps;
use crate::engine::object::calls::{Call, Calls, Part, Window, add_leases, add_owners};
use crate::engine::object::number::NUMBER_RECORD_TTL;
use crate::engine::script::{NUMBER, OPENING, RECORD, Script, scripts};
use crate::engine::{Acquire, Action, IDEMPOTENCY_TTL, ObjectSpec, Operation, Outcome, Release, StepError, Target};

pub(crate) const SHARED: &str = include_str!("shared.lua");
const CHANGE: &str = include_str!("shared_change.lua");

scripts! { "semaphore":
    ACQUIRE = "acquire" after (OPENING RECORD NUMBER SHARED);
    RENEW = "renew" after (OPENING RECORD NUMBER SHARED);
    RELEASE = "release" after (OPENING RECORD NUMBER SHARED);
    SET = "set" after (OPENING RECORD NUMBER SHARED CHANGE);
    TRY_SET = "try_set" after (OPENING RECORD NUMBER SHARED CHANGE);
    ADD = "add" after (OPENING RECORD NUMBER SHARED CHANGE);
    DRAIN = "drain" after (OPENING RECORD NUMBER SHARED CHANGE);
    REMOVE = "remove" after (OPENING RECORD NUMBER SHARED CHANGE);
    COUNT = "count" after (OPENING RECORD NUMBER SHARED);
}

/// The scripts that both semaphores run.
pub(crate) fn scripts_of_both() -> Vec<&'static Script> {
    vec![&TRY_SET, &ADD, &DRAIN, &REMOVE, &COUNT]
}

impl Calls for SemaphoreSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        all()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        let mut command = call(&ACQUIRE, 4, &step.target);
        command
            .arg(step.owner.as_str())
            .arg(step.lease)
            .arg(window.use_by)
            .arg(window.limit);
        Ok((&ACQUIRE, command))
    }

    fn renewal(&self, _: &ObjectSpec) -> &'static Script {
        &RENEW
    }

    fn renew(&self, batch: &[Part<'_>], window: Window) -> Cmd {
        let size = batch.iter().map(|part| 64 + part.entry.owner.as_str().len()).sum();
        let mut command = RENEW.call(batch.len(), 4 + batch.len(), size);
        for part in batch {
            command.arg(part.target.permits_key());
        }
        add_leases(&mut command, batch, window);
        add_owners(&mut command, batch);
        command
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        let mut command = call(&RELEASE, 1, &step.target);
        command.arg(step.owner.as_str());
        Ok((&RELEASE, command))
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<Call, StepError> {
        operate_call(step, window)
    }

    fn outcome(&self, _: Action, reply: &[Value]) -> Option<Outcome> {
        outcome(reply)
    }

    #[cfg(test)]
    fn operations(&self) -> Vec<Action> {
        vec![
            Action::SetPermits(3),
            Action::CountPermits,
            Action::DrainPermits,
            Action::RemovePermits,
        ]
    }
}

/// The beginning of a call of four keys.
fn call(script: &Script, arguments: usize, target: &Target) -> Cmd {
    let name = target.name.as_str();
    let mut command = script.call(4, arguments, 4 * name.len() + 192);
    command
        .arg(name)
        .arg(target.permits_key())
        .arg(&*target.channel)
        .arg(target.number_record_key());
    command
}

pub(crate) fn operate_call(step: &Operation, window: Window) -> Result<Call, StepError> {
    let target = &*step.target;
    let name = target.name.as_str();
    let (script, first, second) = match step.action {
        Action::TrySetPermits { permits, life } => (
            &*TRY_SET,
            Some(permits.to_string()),
            Some(life.map_or_else(String::new, |life| life.to_string())),
        ),
        Action::SetPermits(permits) => (&*SET, Some(permits.to_string()), None),
        Action::AddPermits { permits, if_there } => {
            (&*ADD, Some(permits.to_string()), Some(u8::from(if_there).to_string()))
        }
        Action::DrainPermits => (&*DRAIN, None, None),
        Action::RemovePermits => (&*REMOVE, None, None),
        Action::CountPermits => {
            let mut command = COUNT.call(3, 1, 3 * name.len() + 96);
            command
                .arg(name)
                .arg(target.permits_key())
                .arg(target.number_record_key())
                .arg(target.spec.kind.name());
            return Ok((&COUNT, command));
        }
        _ => return Err(StepError::not_offered(target)),
    };
    let mut command = script.call(5, 7, 5 * name.len() + 256);
    command
        .arg(name)
        .arg(target.permits_key())
        .arg(&*target.channel)
        .arg(target.result_key(&step.mark))
        .arg(target.number_record_key())
        .arg(window.use_by)
        .arg(window.limit)
        .arg(IDEMPOTENCY_TTL)
        .arg(target.spec.kind.name());
    if step.action != Action::RemovePermits {
        command.arg(NUMBER_RECORD_TTL);
    }
    for argument in [first, second].into_iter().flatten() {
        command.arg(argument);
    }
    Ok((script, command))
}

pub(crate) fn outcome(reply: &[Value]) -> Option<Outcome> {
    match reply {
        [Value::Int(number)] => Some(Outcome::Number(*number)),
        [Value::Int(available), Value::Int(acquired)] => Some(Outcome::Permits {
            available: *available,
            acquired: *acquired,
        }),
        _ => None,
    }
}
