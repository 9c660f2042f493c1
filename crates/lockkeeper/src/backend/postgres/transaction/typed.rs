//! The fast path for a batch that only acquires locks, or only releases the session's own entries.
//!
//! In general a batch goes as JSON to the SQL function `transact`.
//!
//! Two common kinds of batch use a *typed* procedure instead, which takes SQL arrays. It has the same effect, at a
//! fraction of the cost for the server:
//!
//! - `add_v1`, if each call adds one entry to the queue of a lock.
//! - `remove_v1`, if each call only removes entries of this session.

use tokio_postgres::types::Type;

use super::TransactReply;
use super::merged::{MergedAddition, MergedRequest};
use super::request::{AdditionRow, TransactRequest};
use crate::backend::postgres::error::malformed_reply;
use crate::backend::postgres::procedure::ProcedureCall;
use crate::backend::postgres::rows::{EntryRow, SnapshotRow};
use crate::engine::StepError;

/// The roles of entries that get their fencing token as soon as they are added.
///
/// The roles of a read-write lock are not listed: a writer gets its token only at the grant, and a reader gets none.
const EXCLUSIVE_ROLES: [&str; 2] = ["mutex", "candidate"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TypedProcedure {
    Add,
    Remove,
}

impl TypedProcedure {
    /// The typed procedure that can perform the request of one call. `None` if it needs `transact`.
    pub(super) fn of(request: &TransactRequest) -> Option<Self> {
        // The typed procedures offer no special flush, and no condition other than "the name has no entries".
        if request.flush.any() || request.has_strict_condition() {
            return None;
        }

        let is_lock = |role| EXCLUSIVE_ROLES.contains(&role) || matches!(role, "reader" | "writer");
        match (&request.additions[..], &request.reads[..]) {
            ([], []) if !request.removals.is_empty() => Some(Self::Remove),
            // One new entry without a fixed position, so at the end of the queue. Of a long queue, `add_v1` returns
            // only the entries that matter to the new entry's owner id. So the call's read must be limited to that
            // owner id too.
            ([row], [read]) if is_lock(row.role) && row.position.is_none() => {
                (read.owners.as_ref()?.last() == Some(&row.owner)).then_some(Self::Add)
            }
            _ => None,
        }
    }

    /// Builds the call of the SQL procedure for a whole batch. Each field of the rows becomes one array.
    pub(super) fn call(self, request: &MergedRequest) -> ProcedureCall {
        fn column<R, T>(rows: &[R], value: impl Fn(&R) -> T) -> Vec<T> {
            rows.iter().map(value).collect()
        }

        let added = &request.additions;
        let removed = &request.removals;

        // For each call, whether it has the condition "the name has no entries". Each call of an `Add` batch adds
        // exactly one entry, so an entry's index is also that of its call.
        let if_empty = (0..added.len()).map(|call| request.conditions.iter().any(|condition| condition.call == call));
        match self {
            Self::Add => ProcedureCall::new("add_v1", request.session)
                .with(request.generation.map(u64::cast_signed), Type::INT8)
                .with(column(added, |entry| entry.row.name.clone()), Type::TEXT_ARRAY)
                .with(column(added, |entry| entry.row.owner.clone()), Type::TEXT_ARRAY)
                .with(column(added, |entry| entry.row.id), Type::INT8_ARRAY)
                .with(column(added, |entry| entry.row.role), Type::TEXT_ARRAY)
                .with(column(added, |entry| entry.row.text.clone()), Type::TEXT_ARRAY)
                .with(if_empty.collect::<Vec<_>>(), Type::BOOL_ARRAY),
            Self::Remove => ProcedureCall::new("remove_v1", request.session)
                .with(column(removed, |entry| entry.row.name.clone()), Type::TEXT_ARRAY)
                .with(column(removed, |entry| entry.row.key.owner.clone()), Type::TEXT_ARRAY)
                .with(column(removed, |entry| entry.row.key.id), Type::INT8_ARRAY),
        }
    }
}

/// What `add_v1` has done for one call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Addition {
    /// The name was empty, so the server sends no snapshot. It has reserved these fencing tokens.
    Alone {
        first: u64,
        count: u64,
    },
    Queued,
    Skipped,
}

impl Addition {
    const fn decode(numbers: &[u64]) -> Option<Self> {
        match *numbers {
            [0, 0] => Some(Self::Skipped),
            [0, _] => Some(Self::Queued),
            [first, count] => Some(Self::Alone { first, count }),
            _ => None,
        }
    }
}

/// Decodes the reply of `add_v1`, which has two `numbers` for each call.
pub(super) fn added(
    request: MergedRequest,
    numbers: &[u64],
    snapshots: Vec<SnapshotRow>,
) -> Result<Vec<TransactReply>, StepError> {
    let session = request.session.unwrap_or_default();
    let mut snapshots = snapshots.into_iter();
    let mut replies = Vec::with_capacity(request.additions.len());
    for addition in request.additions {
        let reply = reply_to(addition, session, numbers, &mut snapshots);
        replies.push(reply.ok_or_else(|| malformed_reply("an entry is missing"))?);
    }
    Ok(replies)
}

/// The reply for one call of `add_v1`. It takes the next of `snapshots`, unless the name was empty.
fn reply_to(
    MergedAddition { call, row, .. }: MergedAddition,
    session: i64,
    numbers: &[u64],
    snapshots: &mut impl Iterator<Item = SnapshotRow>,
) -> Option<TransactReply> {
    let addition = Addition::decode(numbers.chunks(2).nth(call)?)?;
    let snapshot = match addition {
        Addition::Queued | Addition::Skipped => snapshots.next()?,
        Addition::Alone { first, count } => SnapshotRow {
            // The server takes three things from one counter: fencing tokens, positions in the queue, and the
            // *revision* that dates a snapshot. The first reserved token is also the entry's position, and the last
            // one is the revision.
            revision: Some(first.checked_add(count)? - 1),
            entries: vec![stored(session, row, first, count)],
            ..SnapshotRow::default()
        },
    };
    Some(TransactReply {
        is_applied: addition != Addition::Skipped,
        removed: 0,
        snapshots: vec![snapshot],
    })
}

/// Reconstructs the row that the server has stored for the first entry of a name. `first` and `count` describe its
/// reserved tokens.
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
