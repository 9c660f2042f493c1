//! The results that a record writer keeps in memory, in case their callers retry.

use std::sync::{Arc, Weak};

use crate::backend::session::barrier;
use crate::backend::session::draft::{DraftOutcome, final_result};
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::engine::{InFlightRequests, Operation, Outcome, StepError};

#[derive(Default)]
pub(super) struct KeptResults {
    by_idempotency_key: HashMap<Owner, KeptResult>,
}

struct KeptResult {
    result: Result<Outcome, StepError>,
    /// The operation's `requests`, which the caller keeps for as long as it may retry.
    caller: Weak<InFlightRequests>,
}

impl KeptResults {
    pub(super) fn is_empty(&self) -> bool {
        self.by_idempotency_key.is_empty()
    }

    /// The result of an earlier run of this operation.
    pub(super) fn get(&self, operation: &Operation) -> Option<Result<Outcome, StepError>> {
        let kept = self.by_idempotency_key.get(&operation.idempotency_key)?;
        Some(kept.result.clone())
    }

    /// Keeps an outcome if running the operation again would be wrong. That is so in two cases:
    ///
    /// - The operation has changed the object, and would do so twice. An example is counting down.
    /// - The outcome ends a participant's wait at a barrier. The record may not show that outcome any more by then.
    pub(super) fn keep_if_unrepeatable(&mut self, operation: &Operation, outcome: DraftOutcome) {
        let Some(result) = final_result(outcome) else { return };
        let has_ended = matches!(result, Ok(Outcome::ParticipantState(state)) if barrier::has_ended(state));
        if has_ended || operation.action.is_change() {
            self.keep(operation, result);
        }
    }

    pub(super) fn keep(&mut self, operation: &Operation, result: Result<Outcome, StepError>) {
        let key = operation.idempotency_key.clone();
        let caller = Arc::downgrade(&operation.requests);
        self.by_idempotency_key.insert(key, KeptResult { result, caller });
    }

    /// Drops the results of callers that have gone.
    pub(super) fn forget_callers(&mut self) {
        self.by_idempotency_key.retain(|_, kept| kept.caller.strong_count() > 0);
    }
}
