//! Finds out whether a write to a name's record took effect, after its reply was lost.
//!
//! Suppose that a count-down gets no reply. Retrying it blindly could count down twice. The record cannot tell either,
//! because other clients may have changed or deleted it since.
//!
//! So each write for a caller's operation also adds a *receipt* in the same transaction: an entry with a random id,
//! under a name that only this keeper uses. After a lost reply, the write took effect exactly if the receipt exists.
//! The receipt is removed as soon as the outcome is known. It also ends with its session, and if that happens first,
//! the outcome stays unknown.

use tokio::time::sleep;

use super::RecordWriter;
use super::clean_up::CLEAN_UP_INTERVAL;
use crate::backend::session::draft::DraftProgress::{Done, RunAgain};
use crate::backend::session::draft::{DraftOutcome, LocalWaiters};
use crate::backend::session::pool::SessionUse;
use crate::backend::session::snapshot::Entry;
use crate::backend::session::store::NameChange;
use crate::backend::session::{SessionEngine, barrier};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::task;
use crate::engine::{Action, BarrierAction, Cause, Operation, Outcome, StepError};

/// A write whose reply was lost, with the results that apply if it turns out to have taken effect.
pub(super) struct UnansweredWrite {
    pub(super) session: SessionUse,
    /// The random id of the write's receipt.
    pub(super) receipt: Owner,
    /// The local callers that wait at the latch or barrier, as the write would leave them.
    pub(super) waiters: LocalWaiters,
    pub(super) outcomes: Vec<(Operation, DraftOutcome)>,
}

impl UnansweredWrite {
    pub(super) fn idempotency_keys(&self) -> impl Iterator<Item = &Owner> {
        self.outcomes.iter().map(|(operation, _)| &operation.idempotency_key)
    }
}

impl SessionEngine {
    /// Removes a receipt in the background, retrying for as long as its session lasts.
    pub(super) fn discard(&self, session: &SessionUse, receipt: &Entry) {
        let engine = self.shared();
        let session = session.clone();
        let receipt = [receipt.clone()];
        task::spawn(&self.runtime, async move {
            while session.remove(&receipt).await.is_err() && engine.is_alive(&*session) {
                sleep(CLEAN_UP_INTERVAL).await;
            }
        });
    }
}

impl RecordWriter {
    /// Finds out whether the unanswered write took effect. The `RecordWriter` writes nothing else until this succeeds.
    ///
    /// The callers retry their operations, and what they get depends on the finding:
    ///
    /// - If the write took effect, they get the outcomes that were computed for it.
    /// - If it did not, their operations run again.
    /// - If the session is lost, so is the receipt. They get an error which says that the outcome is unknown.
    ///
    /// An arrival at a barrier gets no such error. The `RecordWriter` remembers the seat that the write would have
    /// given the participant. The retry continues from that seat, and so does not arrive a second time.
    pub(super) async fn resolve_unanswered_write(&mut self) -> Result<(), StepError> {
        let Some(UnansweredWrite { session, receipt, .. }) = &self.unanswered else {
            return Ok(());
        };

        let mut is_applied = false;
        if self.engine.is_alive(&**session) {
            // The write may still be on its way, and could add the receipt after the read below. `settle` makes the
            // servers refuse it from here on. The read must be durable, so that no failover can undo what it shows.
            session.settle().await?;
            let read = NameChange::of(&receipt_name(receipt)).durable();
            if let Some(receipt) = session.commit_one(read).await?.entry_of(receipt) {
                self.engine.discard(session, receipt);
                is_applied = true;
            } else {
                // A missing receipt proves nothing if the session has expired, because that deletes it too. A
                // successful heartbeat rules this out.
                session.heartbeat().await?;
            }
        }

        match self.unanswered.take() {
            Some(write) if is_applied => {
                self.waiters = write.waiters;
                // `write.waiters` was computed before the write was sent. Drop the callers that have given up since.
                self.forget_callers();
                for (operation, outcome) in write.outcomes {
                    self.results.keep_if_unrepeatable(&operation, outcome);
                }
            }
            Some(write) if !self.engine.is_alive(&*write.session) => {
                for (operation, outcome) in write.outcomes {
                    match (operation.action, outcome) {
                        // This operation had no outcome yet, and was to run again after the write anyway.
                        (_, Ok(RunAgain)) => {}
                        (Action::Barrier(BarrierAction::Arrive { .. }), Ok(Done(Outcome::ParticipantState(state)))) => {
                            barrier::doubt_arrival(&mut self.waiters, &operation, state);
                        }
                        _ => self
                            .results
                            .keep_if_unrepeatable(&operation, Err(StepError::possible(Cause::ResultLost))),
                    }
                }
            }
            // The session is alive and has no receipt, so the write did not take effect.
            _ => {}
        }
        Ok(())
    }
}

/// A random id for a new receipt. It has the form of an owner id, because a receipt is an entry.
///
/// It starts with the id of this keeper, from which `receipt_name` derives where the receipt is stored.
pub(super) fn new_receipt(operation: &Operation) -> Owner {
    let process = operation.idempotency_key.process();
    Owner::from_text(&format!("{process}:{}", fastrand::u64(..)))
}

/// The name under which a receipt is stored. All receipts of one keeper share it.
pub(super) fn receipt_name(receipt: &Owner) -> Name {
    Name::new(&format!("lockkeeper_result:{}", receipt.process())).expect("the name is short and has no braces")
}
