//! Finds out whether a write to a record took effect, after its reply was lost.
//!
//! Suppose that a count-down gets no reply. Retrying it blindly could count down twice. The record cannot tell either,
//! because other clients may have changed or deleted it since.
//!
//! So each write for a caller's operation also adds a *receipt* in the same transaction: an entry with a random id,
//! under a name that only this keeper uses. After a lost reply, the write took effect exactly if the receipt exists.
//! The receipt is removed as soon as the outcome is known. It also ends with its session, and if that happens first,
//! the outcome stays unknown.
//!
//! This is part of the `RecordWriter`, the task that performs a keeper's operations on one semaphore, latch or barrier.
//! One of its writes can contain the operations of several callers.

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

/// A write whose reply was lost. `waiters` and `outcomes` are the results to adopt if it turns out to have taken
/// effect.
pub(super) struct UnansweredWrite {
    pub(super) session: SessionUse,
    /// The random id of the write's receipt.
    pub(super) receipt: Owner,
    /// The local callers that wait at the latch or barrier, as the write would leave them.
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
    /// Finds out whether the unanswered write took effect. The task writes nothing else until this has succeeded.
    ///
    /// - If the write took effect, its outcomes are kept for the callers' retries.
    /// - If it did not, the retries run the operations again.
    /// - If the session is lost, the outcome is unknown. The callers get an error that says so, except for one that has
    ///   arrived at a barrier. The task remembers the seat which that participant would have got, without an entry, so
    ///   that its retry does not arrive a second time.
    pub(super) async fn resolve(&mut self) -> Result<(), StepError> {
        let Some(UnansweredWrite { session, receipt, .. }) = &self.unanswered else {
            return Ok(());
        };
        let mut is_applied = false;
        if self.engine.is_alive(&**session) {
            // The write may still be on its way. Make the servers refuse it from here on, so that a missing receipt
            // stays missing. The read must be durable, so that no failover can undo what it shows.
            session.settle().await?;
            let read = NameChange {
                must_be_durable: true,
                ..NameChange::of(&receipt_name(receipt))
            };
            if let Some(receipt) = session.commit_one(read).await?.entry_of(receipt) {
                self.engine.discard(session, receipt);
                is_applied = true;
            } else {
                // The receipt would also be missing if the session had expired. The heartbeat fails in that case.
                session.heartbeat().await?;
            }
        }
        match self.unanswered.take() {
            Some(write) if is_applied => {
                self.waiters = write.waiters;
                // The adopted state dates from the write, and may list callers that have gone since.
                self.forget_callers();
                for (operation, outcome) in write.outcomes {
                    self.keep(&operation, outcome);
                }
            }
            Some(write) if !self.engine.is_alive(&*write.session) => {
                for (operation, outcome) in write.outcomes {
                    match (operation.action, outcome) {
                        // This operation was put off to a later write, so the lost one did not contain it.
                        (_, Ok(None)) => {}
                        (Action::Barrier(BarrierAction::Arrive { .. }), Ok(Some(Outcome::ParticipantState(state)))) => {
                            barrier::doubt_arrival(&mut self.waiters, &operation, state);
                        }
                        _ => self.keep(&operation, Err(StepError::possible(Cause::ResultLost))),
                    }
                }
            }
            // The session is alive and has no receipt, so the write did not take effect.
            _ => {}
        }
        Ok(())
    }
}

/// A random owner id for a new receipt, which starts with the id of this process.
pub(super) fn new_receipt(operation: &Operation) -> Owner {
    let process = operation.idempotency_key.process();
    Owner::from_text(&format!("{process}:{}", fastrand::u64(..)))
}

/// The name under which the process of this receipt stores its receipts.
pub(super) fn receipt_name(receipt: &Owner) -> Name {
    Name::new(&format!("lockkeeper_result:{}", receipt.process())).expect("the name is short and has no braces")
}
