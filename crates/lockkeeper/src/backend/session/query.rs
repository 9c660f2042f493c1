//! Serves the read-only operations on a semaphore, a latch or a barrier, such as reading a latch's count.
//!
//! Such a query runs the same code as any other operation, but its draft is never stored.

use super::draft::{DraftOutcome, LocalWaiters, RecordDraft};
use super::snapshot::Role;
use super::{SessionEngine, barrier, latch, record, semaphore};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::{Freshness, Operation, StepError};

impl SessionEngine {
    /// Performs operations that only read. They open no session, except on ZooKeeper, where every connection has one.
    ///
    /// An expired record counts as missing, and so do the permits of an expired semaphore. Neither is deleted.
    pub(super) async fn query(
        &self,
        name: &Name,
        kind: ObjectKind,
        operations: &[Operation],
    ) -> Result<Vec<DraftOutcome>, StepError> {
        let access = self.access().await?;
        let mut snapshot = access
            .look(std::slice::from_ref(name), Freshness::Current)
            .await?
            .remove(0);

        let now = access.unix_time();
        if record::has_expired(&snapshot, now) {
            snapshot.record = None;
            snapshot.entries.retain(|entry| entry.role != Role::Permit);
        }

        snapshot.check_kind(kind)?;
        apply(
            kind,
            &mut RecordDraft::new(&snapshot, LocalWaiters::default(), now, 0)?,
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
