//! The trait for an object's steps on the embedded engine.

use crate::backend::recipes::store::Store;
use crate::engine::{Acquire, Acquired, Operation, Outcome, Release, Released, Renew, Renewed, StepError, Target};

/// The embedded steps of one kind of object. Steps that the object lacks are refused.
pub(crate) trait Steps: Sync {
    fn acquire(&self, _: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        Err(StepError::not_offered(&step.target))
    }

    fn renew(&self, _: &mut Store<'_>, _: &Renew) -> Renewed {
        Renewed::Gone
    }

    fn release(&self, _: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        Err(StepError::not_offered(&step.target))
    }

    fn force_release(&self, _: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        Err(StepError::not_offered(target))
    }

    fn operate(&self, _: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        Err(StepError::not_offered(&step.target))
    }
}
