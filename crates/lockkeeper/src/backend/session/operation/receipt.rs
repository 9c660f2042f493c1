//! Finds out what became of a write to a record whose reply was lost.
//!
//! Each write also adds a *receipt*: an entry in the session, under a name of this keeper. After a lost reply, the
//! receipt says whether the write took effect, whatever other clients have done to the record since.

use tokio::time::sleep;

use super::{CLEAN_UP_INTERVAL, RecordWriter};
use crate::backend::session::draft::{DraftOutcome, LocalWaiters};
use crate::backend::session::pool::SessionUse;
use crate::backend::session::snapshot::Entry;
use crate::backend::session::store::NameChange;
use crate::backend::session::{SessionEngine, barrier};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::task;
use crate::engine::{Action, BarrierAction, Cause, Operation, Outcome, StepError};

/// A write whose reply was lost, and what follows if it took effect.
pub(super) struct UnansweredWrite {
    pub(super) session: SessionUse,
    pub(super) receipt: Owner,
    pub(super) waiters: LocalWaiters,
    pub(super) outcomes: Vec<(Operation, DraftOutcome)>,
}

impl SessionEngine {
    /// Removes a receipt in the background, retrying for as long as its session lasts.
    pub(super) fn discard(&self, session: &SessionUse, receipt: &Entry) {
        let (engine, session, receipt) = (self.shared(), session.clone(), [receipt.clone()]);
        task::spawn(&self.runtime, async move {
            while session.remove(&receipt).await.is_err() && engine.is_alive(&*session) {
                sleep(CLEAN_UP_INTERVAL).await;
            }
        });
    }
}

impl RecordWriter {
    /// Finds out whether the unanswered write took effect. Nothing else is written before that.
    pub(super) async fn resolve(&mut self) -> Result<(), StepError> {
        let Some(UnansweredWrite { session, receipt, .. }) = &self.unanswered else {
            return Ok(());
        };
        let mut is_applied = false;
        if self.engine.is_alive(&**session) {
            session.settle().await?;
            let read = NameChange {
                must_be_durable: true,
                ..NameChange::of(&receipt_name(receipt))
            };
            if let Some(receipt) = session.commit_one(read).await?.entry_of(receipt) {
                self.engine.discard(session, receipt);
                is_applied = true;
            } else {
                // A missing receipt proves nothing if it ended with the session.
                session.heartbeat().await?;
            }
        }
        match self.unanswered.take() {
            Some(write) if is_applied => {
                self.waiters = write.waiters;
                self.forget_callers();
                for (operation, outcome) in write.outcomes {
                    self.keep(&operation, outcome);
                }
            }
            Some(write) if !self.engine.is_alive(&*write.session) => {
                for (operation, outcome) in write.outcomes {
                    match (operation.action, outcome) {
                        // The write did not contain this operation.
                        (_, Ok(None)) => {}
                        (Action::Barrier(BarrierAction::Arrive { .. }), Ok(Some(Outcome::ParticipantState(state)))) => {
                            barrier::doubt_arrival(&mut self.waiters, &operation, state);
                        }
                        _ => self.keep(&operation, Err(StepError::possible(Cause::ResultLost))),
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

pub(super) fn new_receipt(operation: &Operation) -> Owner {
    let process = operation.idempotency_key.process();
    Owner::from_text(&format!("{process}:{}", fastrand::u64(..)))
}

pub(super) fn receipt_name(receipt: &Owner) -> Name {
    Name::new(&format!("lockkeeper_result:{}", receipt.process())).expect("the name is short and has no braces")
}
