//! The record writer's cycle: read the name, apply a batch to a draft, and store that draft.

use super::receipt::{UnansweredWrite, new_receipt, receipt_name};
use super::{BatchError, RecordWriter};
use crate::backend::session::draft::DraftProgress::{self, Done, RunAgain};
use crate::backend::session::draft::{DraftOutcome, RecordDraft};
use crate::backend::session::pool::SessionUse;
use crate::backend::session::query::apply;
use crate::backend::session::record;
use crate::backend::session::snapshot::{Role, Snapshot};
use crate::backend::session::store::{NameChange, NewEntry, RecordWrite};
use crate::base::owner::Owner;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::engine::{Operation, Outcome, ParticipantState, StepError};
use crate::error::Effect;

/// A record that this task has stored as *ephemeral*.
///
/// The servers delete such a record when its session ends, so this value keeps the session open. Only a barrier
/// without participants is stored that way, because no caller depends on its record.
pub(super) struct EphemeralRecord {
    version: u64,
    _session: SessionUse,
}

/// A batch that has taken effect.
struct StoredBatch {
    /// One for each operation, in their order.
    outcomes: Vec<DraftOutcome>,
    /// The name's state after the batch.
    snapshot: Snapshot,
}

impl StoredBatch {
    /// Whether the batch has only seated participants of a barrier, and had no room for all.
    fn is_amid_arrivals(&self) -> bool {
        let count =
            |is_wanted: fn(&DraftProgress) -> bool| self.outcomes.iter().flatten().filter(|one| is_wanted(one)).count();
        let seated = count(|one| matches!(one, Done(Outcome::ParticipantState(ParticipantState::Waiting { .. }))));
        let deferred = count(|one| matches!(one, RunAgain));
        seated > 0 && deferred > 0 && seated + deferred == self.outcomes.len()
    }
}

impl RecordWriter {
    /// Cleans up, stores the next batch, and replies to its callers. The batch may be empty.
    pub(super) async fn write_batch(&mut self) -> Result<(), BatchError> {
        self.resolve_unanswered_write().await?;

        let session = self.choose_session().await?;
        let snapshot = session.read(&self.name).await?;
        let snapshot = self.clean_up(&*session, snapshot).await?;

        // If a lost write turns out to have taken effect, the results of its operations are kept by now.
        // Their retries may be in the queue, and must get those results instead of running again.
        self.queue.answer_retries(&self.results);
        let operations = self.queue.next_batch(self.lease);
        let mut stored = self.apply_and_store(&session, snapshot, operations).await?;

        // A crowd at a barrier takes many writes. Reading and cleaning up between them would visit every participant.
        // But new operations wait meanwhile, and a participant that leaves takes a late reply for an outage.
        let until = self.engine.now().plus(NO_REPLY_AFTER / 5);
        while stored.is_amid_arrivals() && self.engine.now() < until {
            self.queue.reply(stored.outcomes, &mut self.results);
            let operations = self.queue.next_batch(self.lease);
            stored = self.apply_and_store(&session, stored.snapshot, operations).await?;
        }
        let StoredBatch { outcomes, snapshot } = stored;

        // This comes before the replies, because a process may exit as soon as its wait has ended. If it fails, the
        // outcomes are still valid, and only the clean-up is retried.
        if self.clean_up_ended_waits(&session, snapshot).await.is_err() {
            self.check.schedule_at(self.engine.now());
        }

        self.queue.reply(outcomes, &mut self.results);
        Ok(())
    }

    async fn choose_session(&mut self) -> Result<SessionUse, StepError> {
        // A mere clean-up adds no entry, so any session will do.
        if self.queue.is_empty() {
            return self.engine.any_session().await;
        }

        if let Some(lease) = self.queue.actions().find_map(|action| action.lease()) {
            self.lease = lease;
        }
        self.engine.session(self.lease).await
    }

    /// Removes what is unneeded after a batch has ended some waits, as when a latch opens.
    async fn clean_up_ended_waits(&mut self, session: &SessionUse, snapshot: Snapshot) -> Result<(), BatchError> {
        let snapshot = self.clean_up(&**session, snapshot).await?;

        // If no waiter of any process has an entry left, the record is unneeded too. A draft without operations notices
        // that. It deletes the record of a latch, and makes that of a barrier ephemeral.
        self.apply_and_store(session, snapshot, Vec::new()).await?;
        Ok(())
    }

    /// Applies operations to a snapshot, and stores the result if anything has changed.
    async fn apply_and_store(
        &mut self,
        session: &SessionUse,
        mut snapshot: Snapshot,
        operations: Vec<Operation>,
    ) -> Result<StoredBatch, BatchError> {
        snapshot.check_kind(self.kind)?;
        let room = session.max_new_participants();
        let mut draft = RecordDraft::new(&snapshot, self.waiters.clone(), session.unix_time(), room)?;
        let outcomes = apply(self.kind, &mut draft, &operations)?;
        let change = draft.change();
        let waiters = draft.waiters;

        if let Some(change) = change {
            // The write is noted before it is sent, because it may take effect without a reply.
            self.check.note_write();
            let new_entries = draft.new_participants.into_iter().map(|owner| (owner, session.clone()));
            self.entries.extend(new_entries);

            // A write without operations has no caller to inform, and so no receipt.
            let receipt = operations.first().map(new_receipt);
            snapshot = match self.commit(session, change, receipt.as_ref()).await {
                Ok(stored) => stored,
                Err(BatchError::Failed(error)) if error.effect == Effect::Possible => {
                    self.unanswered = receipt.map(|receipt| UnansweredWrite {
                        session: session.clone(),
                        receipt,
                        waiters,
                        outcomes: operations.into_iter().zip(outcomes).collect(),
                    });
                    return Err(error.into());
                }
                Err(not_stored) => return Err(not_stored),
            };
        } else if operations.iter().any(|operation| operation.action.is_change()) {
            // The record is already as the callers want it. But on PostgreSQL, that may be the work of a write which
            // the standby lacks. A durable read waits for the standby as a write would, and shows what a failover kept.
            let durable = session.commit_one(NameChange::of(&self.name).durable()).await?;
            if durable.record != snapshot.record {
                return Err(BatchError::Conflict);
            }
        }

        // The draft now describes the stored state, so the task adopts it.
        self.forget_replaced_ephemeral(&snapshot);
        self.waiters = waiters;
        for (operation, outcome) in operations.iter().zip(&outcomes) {
            self.results.keep_if_unrepeatable(operation, outcome.clone());
        }

        let time_left = record::time_left(&snapshot, session.unix_time());
        self.check.schedule_for_expiry(time_left, self.engine.now());
        Ok(StoredBatch { outcomes, snapshot })
    }

    /// Sends a change and its receipt in one transaction. Returns the name's state after it.
    async fn commit(
        &mut self,
        session: &SessionUse,
        change: NameChange,
        receipt: Option<&Owner>,
    ) -> Result<Snapshot, BatchError> {
        let is_ephemeral = matches!(change.record, Some(RecordWrite::Ephemeral(_)));
        let mut changes = vec![change];
        if let Some(receipt) = receipt {
            // Receipts share `Role::Process` with process records, because neither holds or awaits a lock.
            let entry = NewEntry::new(receipt, Role::Process);
            changes.push(NameChange::adding(&receipt_name(receipt), entry));
        }

        let mut committed = session.commit(&changes).await?;
        if !committed.is_applied {
            return Err(BatchError::Conflict);
        }

        // This process may exit before it has deleted the record. So every keeper that writes records also sweeps now
        // and then, to delete those that other keepers have left behind (`sweep.rs`). This call makes a sweep due.
        self.engine.note_lasting_write(&self.name);

        // There is one snapshot for each change: first the object's, and then that of the receipts. The reply has
        // arrived, so the receipt is unneeded.
        if let Some(receipt) = receipt {
            let receipts = &committed.snapshots[1];
            if let Some(entry) = receipts.entry_of(receipt) {
                self.engine.discard(session, entry);
            }
        }

        let snapshot = committed.snapshots.swap_remove(0);
        self.ephemeral = match &snapshot.record {
            Some(record) if is_ephemeral => Some(EphemeralRecord {
                version: record.version,
                _session: session.clone(),
            }),
            _ => None,
        };
        Ok(snapshot)
    }

    /// Lets the session of an ephemeral record close, if that record has been rewritten or deleted since.
    fn forget_replaced_ephemeral(&mut self, snapshot: &Snapshot) {
        let version = snapshot.record.as_ref().map(|record| record.version);
        self.ephemeral.take_if(|own| Some(own.version) != version);
    }
}
