//! Builds the script calls that read, raise and clear the mark of a job. A forced release is the step that clears it.

use super::JobSteps;
use crate::backend::recipes::calls::{Calls, Window};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::engine::{Action, MARK_LIMIT_MS, Operation, StepError, Target};

/// What the scripts read and reply for a missing mark. It is lower than every mark.
const NO_MARK: i64 = -1;

const MARK_LUA: LuaLibrary = library!("shared.lua", MARK_LIMIT_MS, NO_MARK);

scripts! { "job" with [MARK_LUA];
    READ_MARK = "read_mark";
    RAISE_MARK = "raise_mark";
    CLEAR_MARK = "clear_mark";
}

impl Calls for JobSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        SCRIPTS.to_vec()
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        Ok(CLEAR_MARK.call(&[target.key(), &target.mark_key()], &[]))
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<ScriptCall, StepError> {
        let keys = [step.target.key(), &step.target.mark_key()];
        Ok(match step.action {
            Action::ReadMark(_) => READ_MARK.call(&keys, &[]),
            Action::RaiseMark {
                start_ms,
                ttl_ms,
                must_expire,
            } => RAISE_MARK.call(&keys, &[&window, &start_ms, &ttl_ms, &u64::from(must_expire)]),
            _ => return Err(StepError::not_offered(&step.target)),
        })
    }
}
