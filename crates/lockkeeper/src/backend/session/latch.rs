//! The latch on a store with sessions. Its operations are applied to a [draft](super::draft).
//!
//! A latch is *closed* while its count is above 0, and opens when the count reaches 0. The count is in the name's
//! record. Each process that has waiters also stores one entry, which shows the other processes that the record is
//! still needed.
//!
//! A latch *ends* when it is opened or removed, and the waiters must learn which of the two has happened. So the record
//! stays, with the count 0, until the last process with an entry leaves and deletes it. Two of its fields describe the
//! end:
//!
//! - `end` says how the latch ended.
//! - `end_after` is the version that the record had just before. A waiter compares it with the version at which it last
//!   saw the latch closed, to tell this end from one that happened before it began to wait.

use std::time::Duration;

use super::draft::DraftProgress::{Done, RunAgain};
use super::draft::{DraftOutcome, RecordDraft, SeenLatchEnd};
use super::record::RecordFields;
use crate::base::kind::ObjectKind;
use crate::base::owner::Owner;
use crate::engine::{Action, Inspection, LatchState, Operation, Outcome, StepError};

/// Applies operations to the draft of a latch, and returns the outcome of each.
pub(super) fn operate(draft: &mut RecordDraft<'_>, operations: &[Operation]) -> Vec<DraftOutcome> {
    remember_end(draft);
    let outcomes = operations.iter().map(|operation| apply(draft, operation)).collect();

    // The latch has ended or does not exist, so this process gives up its entry. The record is deleted once no process
    // has an entry (`has_participants`).
    if count_of(draft.record.as_ref()) == Ok(0) {
        draft.waiters.latch_entry = None;
        if !draft.has_participants() {
            draft.record = None;
        }
    }
    outcomes
}

/// Applies one operation. `SetCount` and `RemoveLatch` return 1 if they changed the latch, and otherwise 0. `CountDown`
/// and `Count` return the remaining count.
fn apply(draft: &mut RecordDraft<'_>, operation: &Operation) -> DraftOutcome {
    let count = count_of(draft.record.as_ref())?;
    Ok(Done(Outcome::Number(match operation.action {
        Action::SetCount(wanted) if count == 0 && wanted > 0 => {
            record(draft).set("count", wanted);
            // Remove the expiry that an earlier end of the latch may have left in the record.
            record(draft).persist();
            1
        }
        Action::CountDown if count > 1 => {
            record(draft).set("count", count - 1);
            count - 1
        }
        Action::CountDown if count == 1 => {
            end(draft, LatchState::Opened);
            0
        }
        Action::RemoveLatch if count > 0 => {
            end(draft, LatchState::Removed);
            1
        }
        Action::Count => count,
        // A waiter's reply includes the record's version, which the waiter sends back as its next `since`. If earlier
        // operations have changed the draft, that version is unknown until the draft is stored. `RunAgain` makes this
        // operation run again after that.
        Action::AwaitLatch { .. } if draft.has_changed_record() => return Ok(RunAgain),
        Action::AwaitLatch { since } => {
            return Ok(Done(Outcome::Latch {
                state: wait(draft, &operation.idempotency_key, count, since)?,
                time_left_ms: None,
                version: Some(draft.stored_version()),
            }));
        }
        _ => 0,
    })))
}

/// Applies a waiter's step, and adds the entry of this process if it is missing.
///
/// `since` is the version at which the waiter last saw the latch closed, if it has looked before. Returns how the latch
/// has ended since then, or else the current count.
fn wait(draft: &mut RecordDraft<'_>, waiter: &Owner, count: i64, since: Option<u64>) -> Result<LatchState, StepError> {
    if let Some(since) = since {
        if let Some(end) = draft.waiters.latch_end.filter(|end| end.after_version >= since) {
            return Ok(end.how);
        }

        // The record that the waiter saw has been deleted, so it is unknown how that latch ended. Any record that
        // exists now belongs to a later latch: its first version, `created`, is above `since`.
        if count == 0 || record(draft).get::<u64>("created")? > since {
            return Ok(LatchState::Gone);
        }
    } else if count == 0 {
        return Ok(LatchState::Opened);
    } else if !draft.waiters.has_subscribers {
        // A caller that will wait has subscribed, so this one needs no entry.
        return Ok(LatchState::Closed(count));
    }

    let entry = draft.waiters.latch_entry.as_ref();
    if draft.new_participants.is_empty() && entry.and_then(|owner| draft.snapshot.entry_of(owner)).is_none() {
        draft.waiters.latch_entry = Some(waiter.clone());
        draft.new_participants.push(waiter.clone());
    }
    Ok(LatchState::Closed(count))
}

fn end(draft: &mut RecordDraft<'_>, how: LatchState) {
    let version = draft.stored_version();
    let now = draft.now;
    let record = record(draft);
    record.set("count", 0);
    record.set("end", how.code());
    record.set("end_after", version);

    // The last process to leave deletes the record, but that process may crash. So the record is marked as expired,
    // which lets a sweep delete it once no process has an entry.
    record.expire_after(Duration::ZERO, now);
    remember_end(draft);
}

/// Remembers how the latch last ended, for local waiters whose next step comes after the record has been deleted.
fn remember_end(draft: &mut RecordDraft<'_>) {
    if let Some(record) = &draft.record
        && let (Ok(how), Ok(after)) = (record.get("end").map(LatchState::from_code), record.get("end_after"))
        && draft.waiters.latch_end.is_none_or(|known| known.after_version < after)
    {
        draft.waiters.latch_end = Some(SeenLatchEnd {
            how,
            after_version: after,
        });
    }
}

fn record<'a>(draft: &'a mut RecordDraft<'_>) -> &'a mut RecordFields {
    draft.record.get_or_insert(RecordFields::new(ObjectKind::Latch))
}

fn count_of(record: Option<&RecordFields>) -> Result<i64, StepError> {
    record.map_or(Ok(0), |record| record.get::<u32>("count").map(i64::from))
}

/// Adds the count to an inspection. A latch that has ended is reported as an unused name.
pub(super) fn inspect(record: &RecordFields, found: &mut Inspection) -> Result<(), StepError> {
    match count_of(Some(record))? {
        0 => *found = Inspection::default(),
        count => found.counts.number = Some(count),
    }
    Ok(())
}
