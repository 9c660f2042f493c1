//! Encodes the transactions of `backend/session/` for PostgreSQL, and merges those of several callers into one request.
//!
//! A *call* is the transaction of one caller. It takes this path:
//!
//! 1. `request.rs` translates it into the rows of a `TransactRequest`.
//! 2. The queue in `calls.rs` collects concurrent calls in a `TransactBatch`. This file decides which calls may share a
//!    batch, and merges their rows into one `MergedRequest` (`merged.rs`).
//! 3. That request is sent as JSON to the SQL function `transact` (`sql/v1/changes.sql`). The function skips each call
//!    whose conditions fail, and applies the others. A batch that only acquires or only releases locks uses a cheaper
//!    procedure instead (`typed.rs`).
//! 4. `reply.rs` splits the reply into one `TransactReply` for each call.

mod merged;
mod reply;
mod request;
mod typed;

use self::merged::{CallRow, MergedAddition, MergedRequest};
pub(super) use self::request::TransactRequest;
use self::typed::TypedProcedure;
use super::procedure::ProcedureCall;
use super::rows::SnapshotRow;
use super::schema::SchemaUse;
use crate::backend::session::store::MAX_ENTRIES_PER_COMMIT;
use crate::base::random::HashMap;

/// The most calls in one batch.
///
/// For each name, the server reserves a block of up to 1,024 fencing tokens. It divides them among the calls that add
/// entries under that name, and this limit leaves at least 16 for each.
const MAX_CALLS: usize = 64;

/// The most reads, removals and additions in a batch of several calls.
const MAX_ROWS: usize = 2 * MAX_ENTRIES_PER_COMMIT;

/// Several calls that are merged into one request.
#[derive(Default)]
pub(super) struct TransactBatch {
    request: MergedRequest,
    /// How many calls lock each name. `encode` moves these names into the request.
    writers: HashMap<String, usize>,
    /// For each call, the indices of its reads in the merged request.
    reads: Vec<Vec<usize>>,
    /// The cheaper procedure that can serve all of the calls, if there is one.
    typed: Option<TypedProcedure>,
}

/// The result of one call.
#[derive(Debug)]
pub(super) struct TransactReply {
    pub(crate) is_applied: bool,
    /// How many of the call's removals found their entry.
    pub(crate) removed: usize,
    pub(crate) snapshots: Vec<SnapshotRow>,
}

impl TransactBatch {
    const fn call_count(&self) -> usize {
        self.reads.len()
    }

    const fn is_empty(&self) -> bool {
        self.call_count() == 0
    }

    /// Whether a call can join the batch.
    pub(super) fn has_room_for(&self, next: &TransactRequest) -> bool {
        if self.is_empty() {
            return true;
        }

        let fits = self.call_count() < MAX_CALLS && self.request.size() + next.size() <= MAX_ROWS;
        fits && self.commits_like(next) && !self.hides_write_from(next)
    }

    /// Whether `next` agrees with the batch in the values that a request has only once. `must_flush` may differ,
    /// because an extra flush harms no call.
    fn commits_like(&self, next: &TransactRequest) -> bool {
        let own = &self.request;
        own.session == next.session
            && own.generation == next.generation
            && own.flush.is_durable == next.flush.is_durable
    }

    /// Whether a condition of `next` could miss the write of an earlier call to one of its names.
    ///
    /// The server checks the conditions of all calls before it applies any.
    fn hides_write_from(&self, next: &TransactRequest) -> bool {
        next.has_strict_condition() && next.locks.iter().any(|name| self.writers.contains_key(name))
    }

    /// Whether the batch has calls, and `next` belongs to another session than they do.
    pub(super) fn is_for_other_session(&self, next: &TransactRequest) -> bool {
        !self.is_empty() && self.request.session != next.session
    }

    /// Merges a call into the batch.
    pub(super) fn push(&mut self, mut next: TransactRequest) {
        let call = self.call_count();
        let typed = TypedProcedure::of(&next);
        let suits_all_calls = self.is_empty() || self.typed == typed;
        self.typed = if suits_all_calls { typed } else { None };

        let merged = &mut self.request;
        merged.session = next.session;
        merged.generation = next.generation;
        merged.flush.is_durable |= next.flush.is_durable;
        merged.flush.must_flush |= next.flush.must_flush;

        merged.conditions.extend(CallRow::all_of(call, next.conditions));
        merged.removals.extend(CallRow::all_of(call, next.removals));
        merged.records.extend(CallRow::all_of(call, next.records));
        for row in next.additions {
            let turn = self.writers.get(&row.name).copied().unwrap_or(0);
            merged.push_addition(MergedAddition { call, turn, row });
        }

        // This follows the additions, because a `turn` counts only the earlier calls.
        next.locks.sort_unstable();
        next.locks.dedup();
        for name in next.locks {
            *self.writers.entry(name).or_default() += 1;
        }

        let mut indices = Vec::with_capacity(next.reads.len());
        for read in next.reads {
            indices.push(merged.merge_read(read));
        }
        self.reads.push(indices);
    }

    /// Builds the procedure call for the whole batch.
    pub(super) fn encode(&mut self) -> ProcedureCall {
        let request = &mut self.request;
        if let Some(typed) = self.typed {
            return typed.call(request);
        }

        request.locks.extend(self.writers.drain().map(|(name, _)| name));
        let text = serde_json::to_string(request).expect("the request has only strings and numbers");
        let mut call = ProcedureCall::step(request.session, "transact", text);

        let only_reads = request.locks.is_empty();
        if request.session.is_none() && only_reads {
            call.purpose = SchemaUse::Look;
        }
        call
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::session::store::NameChange;
    use crate::base::name::Name;
    use crate::base::owner::Owner;

    /// The snapshot of a semaphore lists all of its waiters.
    #[test]
    fn the_callers_of_one_name_share_a_snapshot() {
        let mut batch = TransactBatch::default();
        let name = Name::new("pool").unwrap();
        for owner in ["one", "two"] {
            let read = NameChange::for_owner(&name, &Owner::from_text(owner));
            batch.push(TransactRequest::of(1, &[read], || 0));
        }

        assert_eq!(batch.reads, [[0], [0]]);
        assert_eq!(batch.request.reads[0].owners.as_deref().unwrap(), ["one", "two"]);
    }
}
