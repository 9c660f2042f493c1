//! The fast path for a batch that only acquires locks, or only releases the session's own entries.
//!
//! A *batch* is one request with the transactions of several callers, each of which is a *call*. A batch of one of
//! those two kinds uses the procedure `add_v1` or `remove_v1`. These are *typed*: they take SQL arrays instead of JSON.
//! They have the same effect as the general function `transact`, at a fraction of its cost for the server.

use tokio_postgres::types::Type;

use super::{AdditionRow, CallRow, ConditionRow, TransactReply, TransactRequest};
use crate::backend::session::postgres::error::malformed_reply;
use crate::backend::session::postgres::procedure::ProcedureCall;
use crate::backend::session::postgres::rows::{EntryRow, SnapshotRow};
use crate::engine::StepError;

/// The roles whose fencing tokens are fixed when their entries are added. A writer gets its token only at the grant,
/// and a reader gets none.
const EXCLUSIVE_ROLES: [&str; 2] = ["mutex", "candidate"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TypedProcedure {
    Add,
    Remove,
}

impl TypedProcedure {
    /// The typed procedure that can perform the request of one call. `None` if it needs `transact`.
    pub(super) fn of(request: &TransactRequest) -> Option<Self> {
        // The typed procedures cannot flush on request, and know only one condition: that the name has no entries.
        let is_hint = |condition: &CallRow<_>| matches!(condition.row, ConditionRow::Empty { .. });
        let is_lock = |role| EXCLUSIVE_ROLES.contains(&role) || matches!(role, "reader" | "writer");
        match (&request.additions[..], &request.reads[..]) {
            _ if request.is_durable || request.must_flush || !request.conditions.iter().all(is_hint) => None,
            ([], []) if !request.removals.is_empty() => Some(Self::Remove),
            // One new entry at the end of the queue. `add_v1` reads only what matters to that entry's owner id, so the
            // call must have asked for just that.
            ([CallRow { row, .. }], [read]) if is_lock(row.role) && row.position.is_none() => {
                (read.owners.as_ref()?.last() == Some(&row.owner)).then_some(Self::Add)
            }
            _ => None,
        }
    }

    pub(super) fn call(self, request: &TransactRequest) -> ProcedureCall {
        fn column<R, T>(rows: &[CallRow<R>], value: impl Fn(&R) -> T) -> Vec<T> {
            rows.iter().map(|row| value(&row.row)).collect()
        }
        let added = &request.additions;
        let removed = &request.removals;
        // Each call of an `Add` batch adds exactly one entry, so an entry's index is also that of its call.
        let if_empty = (0..added.len()).map(|call| request.conditions.iter().any(|condition| condition.call == call));
        match self {
            Self::Add => ProcedureCall::new("add_v1", request.session)
                .with(request.generation.map(u64::cast_signed), Type::INT8)
                .with(column(added, |row| row.name.clone()), Type::TEXT_ARRAY)
                .with(column(added, |row| row.owner.clone()), Type::TEXT_ARRAY)
                .with(column(added, |row| row.id), Type::INT8_ARRAY)
                .with(column(added, |row| row.role), Type::TEXT_ARRAY)
                .with(column(added, |row| row.text.clone()), Type::TEXT_ARRAY)
                .with(Vec::from_iter(if_empty), Type::BOOL_ARRAY),
            Self::Remove => ProcedureCall::new("remove_v1", request.session)
                .with(column(removed, |row| row.name.clone()), Type::TEXT_ARRAY)
                .with(column(removed, |row| row.key.owner.clone()), Type::TEXT_ARRAY)
                .with(column(removed, |row| row.key.id), Type::INT8_ARRAY),
        }
    }
}

/// Decodes the reply of `add_v1`, which has two `numbers` for each call.
///
/// If the name was empty, they are the first token and the number of tokens. The server then sends no snapshot, because
/// the name has only the new entry. Otherwise the first number is 0, the second says whether the entry was added, and
/// `snapshots` has the name's state.
pub(super) fn added(
    request: TransactRequest,
    numbers: &[u64],
    snapshots: Vec<SnapshotRow>,
) -> Result<Vec<TransactReply>, StepError> {
    let session = request.session.unwrap_or_default();
    let mut snapshots = snapshots.into_iter();
    let reply = |CallRow { call, row }| {
        let first = *numbers.get(2 * call)?;
        let count = *numbers.get(2 * call + 1)?;
        let snapshot = match first {
            0 => snapshots.next()?,
            _ => SnapshotRow {
                // Tokens, positions and the name's revision come from one counter. The first token is the entry's
                // position, and the last one is the revision.
                revision: Some(first.checked_add(count)? - 1),
                entries: vec![stored(session, row, first, count)],
                ..SnapshotRow::default()
            },
        };
        Some(TransactReply {
            is_applied: count > 0,
            removed: 0,
            snapshots: vec![snapshot],
        })
    };
    let replies: Option<_> = request.additions.into_iter().map(reply).collect();
    replies.ok_or_else(|| malformed_reply("an entry is missing"))
}

/// The row that the server has stored for an entry under an empty name.
fn stored(session: i64, row: AdditionRow, first: u64, count: u64) -> EntryRow {
    EntryRow {
        session,
        id: row.id,
        owner: row.owner,
        role: row.role.to_owned(),
        position: first.cast_signed(),
        token: EXCLUSIVE_ROLES.contains(&row.role).then_some(first),
        tokens: count.try_into().ok(),
        text: row.text,
        ms_left: None,
        age_ms: None,
    }
}
