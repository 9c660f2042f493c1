//! Serves the read-only operations on a semaphore, a latch or a barrier, such as reading a latch's count.
//!
//! The record writer (`operation/`) calls this module. A query runs the same code on a draft as any other operation
//! does, but the draft is never stored.

use super::draft::{DraftOutcome, LocalWaiters, RecordDraft};
use super::snapshot::Role;
use super::{SessionEngine, barrier, latch, record, semaphore};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::{Operation, StepError};

impl SessionEngine {
    /// Performs operations that only read. They need no session. An expired record counts as missing, but is not
    /// deleted.
    pub(super) async fn query(
        &self,
        name: &Name,
        kind: ObjectKind,
        operations: &[Operation],
    ) -> Result<Vec<DraftOutcome>, StepError> {
        let access = self.access().await?;
        let mut snapshot = access.look(std::slice::from_ref(name), false).await?.remove(0);
        let now = access.unix_time();
        if record::has_expired(&snapshot, now) {
            snapshot.record = None;
            snapshot.entries.retain(|entry| entry.role != Role::Permit);
        }
        snapshot.check_kind(kind)?;
        apply(
            kind,
            &mut RecordDraft::new(&snapshot, LocalWaiters::default(), now)?,
            operations,
        )
    }
}

/// Applies operations to the draft of an object of this kind.
pub(super) fn apply(
    kind: ObjectKind,
    draft: &mut RecordDraft<'_>,
    operations: &[Operation],
) -> Result<Vec<DraftOutcome>, StepError> {
    match kind {
        ObjectKind::Latch => Ok(latch::operate(draft, operations)),
        ObjectKind::Barrier => barrier::operate(draft, operations),
        _ => Ok(semaphore::operate(draft, operations)),
    }
}
