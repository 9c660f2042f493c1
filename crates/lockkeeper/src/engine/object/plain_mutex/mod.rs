//! The mutex in the plain layout: a string with the owner id, as `SET name value NX PX ms` writes it.
//!
//! It shares its embedded steps with the [`mutex`](super::mutex).

use super::calls::{Calls, RenewalPart, Window, grant_call, renew_locks_call};
use super::mutex::{COOLDOWN_ON_QUORUM, MutexSteps, cooldown_call};
use super::number::NUMBER_LUA;
use crate::base::kind::ObjectKind;
use crate::engine::script::{Script, ScriptCall, scripts};
use crate::engine::spec::{LocalCallers, ObjectSpec};
use crate::engine::{Acquire, Layout, Operation, Release, StepError, Target};

pub(crate) static PLAIN_MUTEX: ObjectSpec = ObjectSpec {
    local_callers: LocalCallers::HandOff,
    not_on_quorum: None,
    ..PLAIN
};

pub(crate) static PLAIN_JOB_LOCK: ObjectSpec = ObjectSpec {
    kind: ObjectKind::JobLock,
    not_on_quorum: Some(COOLDOWN_ON_QUORUM),
    ..PLAIN
};

const PLAIN: ObjectSpec = ObjectSpec {
    layout: Layout::Plain,
    ..ObjectSpec::new(ObjectKind::Mutex, |name| name.prefixed("lockkeeper_channel"))
};

pub(super) struct PlainMutexSteps;

scripts! { "plain_mutex" with [NUMBER_LUA];
    ACQUIRE = "acquire";
    RENEW = "renew";
    RELEASE = "release";
    COOLDOWN = "cooldown";
    FORCE_RELEASE = "force_release";
}

impl Calls for PlainMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        SCRIPTS.to_vec()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let kind_record = step.target.kind_record_key();
        Ok(grant_call(&ACQUIRE, step, window, &[&kind_record], &None::<&str>))
    }

    fn renewal(&self, _: &ObjectSpec) -> &'static Script {
        &RENEW
    }

    fn renew(&self, batch: &[RenewalPart<'_>], window: Window) -> ScriptCall {
        renew_locks_call(&RENEW, None, batch, window)
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let keys = [step.target.key(), &step.target.channel];
        Ok(match step.cooldown {
            Some(cooldown) => cooldown_call(&COOLDOWN, &keys, step, cooldown),
            None => RELEASE.call(&keys, &[&step.owner, &step.needs_time.then_some("")]),
        })
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        Ok(FORCE_RELEASE.call(&[target.key(), &target.channel, &target.kind_record_key()], &[]))
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<ScriptCall, StepError> {
        MutexSteps.operate(step, window)
    }
}
