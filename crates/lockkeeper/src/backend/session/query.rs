//! Computes the outcomes of operations on a semaphore, a latch or a barrier, without storing anything.

use super::draft::{DraftOutcome, LocalWaiters, RecordDraft};
use super::snapshot::Role;
use super::{SessionEngine, barrier, latch, record, semaphore};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::{Operation, StepError};

impl SessionEngine {
    /// Answers operations that only read. They need no session, and leave an expired record where it is.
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
