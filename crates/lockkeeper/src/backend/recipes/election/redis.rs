//! Builds the script calls of the election.

use super::{ElectionSteps, TERM_ENDED, TERM_STARTED};
use crate::backend::recipes::calls::{Calls, RENEW, RETURN_TICKET, Window, grant_call, queue_arguments};
use crate::backend::recipes::library::library;
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::backend::recipes::stored::ELECTION_MODE;
use crate::engine::{Acquire, Release, StepError, Target};

scripts! { "election" with [library!("shared.lua", ELECTION_MODE, TERM_ENDED, TERM_STARTED)];
    ACQUIRE = "acquire";
    RELEASE = "release";
    FORCE_RELEASE = "force_release";
}

impl Calls for ElectionSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&RENEW, &RETURN_TICKET]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let candidate = step.candidate.as_deref().unwrap_or_default();
        let keys = [step.target.channel(), step.target.tickets_key()];
        Ok(grant_call(
            &ACQUIRE,
            step,
            window,
            &keys,
            &(candidate, queue_arguments(step)),
        ))
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        Ok(RELEASE.call(&[step.target.key(), step.target.channel()], &[&step.owner]))
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        Ok(FORCE_RELEASE.call(&[target.key(), target.channel()], &[]))
    }
}
