//! Encodes the transactions of `backend/session/` for PostgreSQL, and merges those of several callers into one request.
//!
//! A *call* is the transaction of one caller, as a `TransactRequest`. The queue in `calls.rs` collects concurrent calls
//! in a `TransactBatch`. The batch is sent as JSON to the SQL function `transact` (`sql/v1/changes.sql`). That function
//! skips each call whose conditions fail, and applies the others. The batch then splits the reply into one
//! `TransactReply` for each call.
//!
//! A batch that only acquires or only releases locks uses a cheaper procedure instead (`typed.rs`).

mod typed;

use std::mem::take;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::typed::TypedProcedure;
use super::error::malformed_reply;
use super::procedure::ProcedureCall;
use super::rows::{APPLICANT, RowKey, SnapshotRow, escape};
use super::schema::SchemaUse;
use crate::backend::session::snapshot::Role;
use crate::backend::session::store::{MAX_ENTRIES_PER_COMMIT, NameChange, RecordWrite};
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::engine::StepError;

/// The most calls in one batch.
///
/// For each name, the server reserves a block of up to 1,024 fencing tokens. It divides them among the calls that add
/// entries under that name, and this limit leaves at least 16 for each.
const MAX_CALLS: usize = 64;

/// See `no_record` in `constants.sql`.
const NO_RECORD: u64 = 0;

/// The argument of the SQL function `transact`: one call, or the merged calls of a batch.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct TransactRequest {
    session: Option<i64>,
    /// The session's generation when the request was made.
    ///
    /// The server refuses every request that has an older generation, or whose session has ended.
    ///
    /// `None` skips both checks, and is used for reads and for removals without a condition.
    pub(super) generation: Option<u64>,
    /// Whether the changes must stay invisible to other clients until they are flushed, so that no client acts on a
    /// change that a crash can undo.
    ///
    /// Otherwise the server commits first, which frees its row locks sooner, and then flushes if that is needed.
    is_durable: bool,
    /// Whether the reply must wait for a flush even if nothing is written, so that no crash or failover can undo what
    /// the request has read.
    must_flush: bool,
    /// The names that are written or have a condition. The server takes row locks for them, which keep other writers of
    /// these names out until its transaction ends.
    locks: Vec<String>,
    /// Into how many shares the server divides a name's block of fencing tokens, so that each call that adds entries
    /// gets its own. It is the highest `AdditionRow::turn` plus one.
    turns: usize,
    conditions: Vec<CallRow<ConditionRow>>,
    removals: Vec<CallRow<RemovalRow>>,
    additions: Vec<CallRow<AdditionRow>>,
    records: Vec<CallRow<RecordRow>>,
    reads: Vec<ReadRow>,
}

/// One condition or write of the request, with the index of the call to which it belongs.
#[derive(Clone, Debug, Serialize)]
struct CallRow<T> {
    call: usize,
    #[serde(flatten)]
    row: T,
}

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
enum ConditionRow {
    /// The name has no entries. `if_empty` is always true, and identifies this condition in the JSON.
    Empty { name: String, if_empty: bool },
    /// The name's record has this version.
    Record { name: String, version: u64 },
    /// The entry exists.
    Exists(RowKey),
}

#[derive(Clone, Debug, Serialize)]
struct RemovalRow {
    name: String,
    #[serde(flatten)]
    key: RowKey,
}

#[derive(Clone, Debug, Serialize)]
struct AdditionRow {
    /// Which share of the name's block of fencing tokens this entry gets, counted from 0. It is the number of earlier
    /// calls in the request that write this name.
    turn: usize,
    id: i64,
    owner: String,
    name: String,
    role: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    /// The entry's position in the queue. With `None`, the server uses the first token of the entry's share.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<i64>,
}

#[derive(Clone, Debug, Serialize)]
struct RecordRow {
    name: String,
    text: Option<String>,
    is_ephemeral: bool,
}

#[derive(Clone, Debug, Serialize)]
struct ReadRow {
    name: String,
    /// The owner ids for which the name is read. Of a long queue, the server then sends only the entries that matter to
    /// them. `None` asks for all entries.
    owners: Option<Vec<String>>,
}

/// The result of one call.
#[derive(Debug)]
pub(super) struct TransactReply {
    pub(super) is_applied: bool,
    /// How many of the call's removals found their entry.
    pub(super) removed: usize,
    pub(super) snapshots: Vec<SnapshotRow>,
}

/// The result of the SQL function `transact`, which sends it as a JSON array.
#[derive(Deserialize)]
struct BatchResult {
    /// The indices of the calls whose conditions failed, counted from 0.
    skipped_calls: Vec<usize>,
    /// The indices of the removals that found their entry, counted from 1.
    removed: Vec<usize>,
}

/// The reply of a procedure that has also read names: its own result, and the snapshots from after its changes.
#[derive(Deserialize)]
struct TransactRows<T> {
    reply: T,
    snapshots: Vec<SnapshotRow>,
}

/// Parses a procedure's reply into its result and its snapshots.
///
/// If the procedure has read names, the reply is a JSON object (`TransactRows`). Otherwise it is only the result.
fn parse<T: DeserializeOwned>(text: &str) -> Result<(T, Vec<SnapshotRow>), StepError> {
    let parsed = if text.starts_with('{') {
        serde_json::from_str(text).map(|TransactRows { reply, snapshots }| (reply, snapshots))
    } else {
        serde_json::from_str(text).map(|reply| (reply, Vec::new()))
    };
    parsed.map_err(malformed_reply)
}

/// A row for a request with a single call. `TransactBatch::push` sets the real index.
const fn first_call<T>(row: T) -> CallRow<T> {
    CallRow { call: 0, row }
}

impl TransactRequest {
    /// Removes entries without a condition.
    pub(super) fn removing(session: Option<i64>, keys: &[RowKey]) -> Self {
        let mut request = Self {
            session,
            ..Self::default()
        };
        for key in keys {
            request.remove(key.clone());
        }
        request
    }

    /// Reads all entries of a name, without a session.
    pub(super) fn reading(name: &Name) -> Self {
        let name = escape(name.as_str());
        Self {
            reads: vec![ReadRow { name, owners: None }],
            ..Self::default()
        }
    }

    /// A request that makes all changes or none, and reads their names. `next_id` numbers the new entries.
    pub(super) fn of(session: i64, changes: &[NameChange], next_id: impl Fn() -> i64) -> Self {
        let mut request = Self {
            session: Some(session),
            ..Self::default()
        };
        for change in changes {
            request.add(change, &next_id);
        }
        request
    }

    fn add(&mut self, change: &NameChange, next_id: impl Fn() -> i64) {
        let escaped = escape(change.name.as_str());
        let name = || escaped.clone();
        self.must_flush |= change.must_be_durable;
        if change.if_empty || change.if_record.is_some() || !change.add.is_empty() {
            self.locks.push(name());
        }

        if change.if_empty {
            let name = name();
            let row = ConditionRow::Empty { name, if_empty: true };
            self.conditions.push(first_call(row));
        }
        if let Some(expected) = change.if_record {
            let name = name();
            let version = expected.version().unwrap_or(NO_RECORD);
            self.conditions.push(first_call(ConditionRow::Record { name, version }));
        }

        for key in change.remove.iter().map(RowKey::of) {
            self.conditions.push(first_call(ConditionRow::Exists(key.clone())));
            self.remove(key);
        }

        for entry in &change.add {
            let (role, text) = match entry.role {
                Role::Applicant(permits) => (APPLICANT, Some(permits.to_string())),
                role => (role.word(), entry.text.as_deref().map(escape)),
            };
            self.additions.push(first_call(AdditionRow {
                // `TransactBatch::push` sets the real value.
                turn: 0,
                id: next_id(),
                owner: entry.owner.as_str().to_owned(),
                name: name(),
                role,
                text,
                position: entry.position,
            }));
        }

        if let Some(write) = &change.record {
            // Other clients act on a new record as soon as they see it, so no crash may undo it.
            self.is_durable = true;
            self.records.push(first_call(RecordRow {
                name: name(),
                text: write.text().map(escape),
                is_ephemeral: matches!(write, RecordWrite::Ephemeral(_)),
            }));
        }

        // Ask for the entries of this owner id. A semaphore stores each permit as an entry under the permit's own id,
        // so ask for those ids too.
        let owners = change
            .excerpt_for
            .as_ref()
            .map(|owner| owner.permits().chain([owner.as_str()]).map(str::to_owned).collect());
        self.reads.push(ReadRow { name: name(), owners });
    }

    /// Adds the removal of an entry.
    ///
    /// A crash can undo a removal that is not flushed. That is harmless for this session's own entry, because the
    /// session removes it again. The removal of another session's entry has no such repair, so it must be flushed.
    fn remove(&mut self, mut key: RowKey) {
        self.is_durable |= Some(key.session) != self.session;
        let name = take(&mut key.name);
        if self.locks.last() != Some(&name) {
            self.locks.push(name.clone());
        }
        self.removals.push(first_call(RemovalRow { name, key }));
    }

    /// Merges a read with an earlier read of the same name, and returns its index. If either wants all entries, the
    /// merged read does too.
    fn merge_read(&mut self, read: ReadRow) -> usize {
        let Some(index) = self.reads.iter().position(|known| known.name == read.name) else {
            self.reads.push(read);
            return self.reads.len() - 1;
        };

        match (&mut self.reads[index].owners, read.owners) {
            (Some(known), Some(more)) => known.extend(more),
            (known, _) => *known = None,
        }
        index
    }

    const fn size(&self) -> usize {
        self.reads.len() + self.removals.len() + self.additions.len()
    }

    /// Whether the request only reads: it has no writes and no conditions.
    pub(super) const fn is_read(&self) -> bool {
        self.locks.is_empty()
    }

    /// Whether the request may have to wait for a flush. Such requests have a queue of their own, so that the others do
    /// not wait behind them.
    ///
    /// Added entries are always flushed. A generation stands for that case here, because every request that adds
    /// entries has one.
    pub(super) const fn may_flush(&self) -> bool {
        self.is_durable || self.must_flush || self.generation.is_some()
    }
}

/// Several calls that are merged into one request.
#[derive(Default)]
pub(super) struct TransactBatch {
    request: TransactRequest,
    /// How many calls lock each name.
    writers: HashMap<String, usize>,
    /// For each call, the indices of its reads. Each name is read once, for all of its callers.
    reads: Vec<Vec<usize>>,
    /// The cheaper procedure that can serve all of the calls, if there is one.
    typed: Option<TypedProcedure>,
}

impl TransactBatch {
    /// Whether a call can join the batch.
    ///
    /// The server checks the conditions of all calls before it applies any. So a call with a condition cannot join if
    /// an earlier call writes one of its names, because the check would miss that write.
    ///
    /// The condition `if_empty` is exempt. A try uses it to avoid adding an entry to a busy lock, which is only an
    /// optimisation. If the entry is added anyway, the caller finds the lock busy, and removes the entry.
    pub(super) fn has_room_for(&self, next: &TransactRequest) -> bool {
        if self.reads.is_empty() {
            return true;
        }

        let own = &self.request;
        let is_alike =
            (own.session, own.generation, own.is_durable) == (next.session, next.generation, next.is_durable);
        let fits = self.reads.len() < MAX_CALLS && own.size() + next.size() <= 2 * MAX_ENTRIES_PER_COMMIT;
        if !is_alike || !fits {
            return false;
        }

        let has_only_hints = next
            .conditions
            .iter()
            .all(|condition| matches!(condition.row, ConditionRow::Empty { .. }));
        has_only_hints || !next.locks.iter().any(|name| self.writers.contains_key(name))
    }

    /// Whether the batch has calls, and `next` belongs to another session than they do.
    pub(super) fn is_for_other_session(&self, next: &TransactRequest) -> bool {
        !self.reads.is_empty() && self.request.session != next.session
    }

    /// Merges a call into the batch.
    pub(super) fn push(&mut self, mut next: TransactRequest) {
        fn append<T>(all: &mut Vec<CallRow<T>>, rows: Vec<CallRow<T>>, call: usize) {
            all.extend(rows.into_iter().map(|CallRow { row, .. }| CallRow { call, row }));
        }

        let own = &mut self.request;
        let call = self.reads.len();
        self.typed = TypedProcedure::of(&next).filter(|typed| call == 0 || self.typed == Some(*typed));

        for CallRow { row, .. } in &mut next.additions {
            row.turn = self.writers.get(&row.name).copied().unwrap_or(0);
            own.turns = own.turns.max(row.turn + 1);
        }
        next.locks.sort_unstable();
        next.locks.dedup();
        for name in next.locks {
            *self.writers.entry(name).or_default() += 1;
        }

        own.session = next.session;
        own.generation = next.generation;
        own.is_durable |= next.is_durable;
        own.must_flush |= next.must_flush;
        append(&mut own.conditions, next.conditions, call);
        append(&mut own.removals, next.removals, call);
        append(&mut own.additions, next.additions, call);
        append(&mut own.records, next.records, call);

        let mut indices = Vec::with_capacity(next.reads.len());
        for read in next.reads {
            indices.push(own.merge_read(read));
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
        if request.session.is_none() && request.is_read() {
            call.purpose = SchemaUse::Look;
        }
        call
    }

    /// Splits the procedure's reply into one reply for each call.
    pub(super) fn decode(self, reply: &str) -> Result<Vec<TransactReply>, StepError> {
        let (BatchResult { skipped_calls, removed }, snapshots) = match self.typed {
            Some(TypedProcedure::Add) => {
                let (numbers, snapshots): (Vec<_>, _) = parse(reply)?;
                return typed::added(self.request, &numbers, snapshots);
            }
            Some(TypedProcedure::Remove) => {
                let (removed, snapshots) = parse(reply)?;
                let skipped_calls = Vec::new();
                (BatchResult { skipped_calls, removed }, snapshots)
            }
            None => parse(reply)?,
        };
        if snapshots.len() != self.request.reads.len() {
            return Err(malformed_reply("a snapshot is missing"));
        }

        let replies = self.reads.iter().enumerate().map(|(call, reads)| TransactReply {
            is_applied: !skipped_calls.contains(&call),
            removed: 0,
            snapshots: reads.iter().map(|&read| snapshots[read].clone()).collect(),
        });
        let mut replies: Vec<_> = replies.collect();
        for (removal, number) in self.request.removals.iter().zip(1..) {
            replies[removal.call].removed += usize::from(removed.contains(&number));
        }
        Ok(replies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
