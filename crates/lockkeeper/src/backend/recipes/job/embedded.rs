//! The embedded steps that read, raise and clear the mark of a job. They do the same as the Lua scripts in this folder.

use super::JobSteps;
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::{Store, wrong_kind};
use crate::backend::recipes::stored::parse_mark;
use crate::engine::{Action, Operation, Outcome, StepError, Target};

impl Steps for JobSteps {
    /// Clears the mark, and returns whether there was one.
    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        let key = target.mark_key();
        let mark = read_mark(store, &key)?;
        store.remove(&key);
        Ok(mark.is_some())
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        let key = step.target.mark_key();
        Ok(match step.action {
            Action::ReadMark(_) => Outcome::Mark(read_mark(store, &key)?),
            // This engine has no memory limit, so each mark gets its TTL.
            Action::RaiseMark { start_ms, ttl_ms, .. } => {
                if read_mark(store, &key)? <= Some(start_ms) {
                    store.put_text(&key, &start_ms.to_string(), ttl_ms);
                }
                // This operation has no result, and always replies 0.
                Outcome::Number(0)
            }
            _ => return Err(StepError::not_offered(&step.target)),
        })
    }
}

/// Returns the mark, if there is one. Fails if the key has other data.
fn read_mark(store: &mut Store<'_>, key: &str) -> Result<Option<i64>, StepError> {
    store.check_kind(key, "string")?;
    (store.text(key))
        .map(|text| parse_mark(text).ok_or_else(|| wrong_kind("string")))
        .transpose()
}
