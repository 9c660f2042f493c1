//! The request of the step `transact`, which carries the transactions of several callers.

use std::collections::{HashMap, HashSet};
use std::mem::take;

use serde::{Deserialize, Serialize};

use super::error::malformed_reply;
use super::rows::{APPLICANT, RowKey, SnapshotRow, escape};
use crate::backend::session::snapshot::{Entry, Role};
use crate::backend::session::store::{MAX_ENTRIES_PER_COMMIT, NameChange};
use crate::engine::StepError;

/// With more callers of one name, the schema could not give each of them 16 tokens.
const MAX_CALLS: usize = 64;

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct TransactRequest {
    session: Option<i64>,
    /// If it is set, the request is refused after the session has ended, or has settled a later generation.
    pub(super) generation: Option<u64>,
    /// Whether the changes must be flushed before anyone sees them.
    is_durable: bool,
    /// Whether what the request has read must be flushed before the reply.
    must_flush: bool,
    /// The names that are written or have a condition.
    locks: Vec<String>,
    /// The largest number of calls that add entries under one name.
    turns: usize,
    conditions: Vec<CallRow<ConditionRow>>,
    removals: Vec<CallRow<RemovalRow>>,
    additions: Vec<CallRow<AdditionRow>>,
    records: Vec<CallRow<RecordRow>>,
    reads: Vec<ReadRow>,
}

/// A row of the request, with the index of its call.
#[derive(Clone, Debug, Serialize)]
struct CallRow<T> {
    call: usize,
    #[serde(flatten)]
    row: T,
}

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
enum ConditionRow {
    Empty {
        name: String,
        if_empty: bool,
    },
    /// Version 0 stands for no record.
    Record {
        name: String,
        version: u64,
    },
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
    /// How many earlier calls of the request write this name.
    turn: usize,
    id: i64,
    owner: String,
    name: String,
    role: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<i64>,
}

#[derive(Clone, Debug, Serialize)]
struct RecordRow {
    name: String,
    text: Option<String>,
    is_ephemeral: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct ReadRow {
    name: String,
    /// The owner ids for which an excerpt is enough.
    owners: Option<Vec<String>>,
}

/// What became of one call.
#[derive(Debug)]
pub(super) struct TransactReply {
    pub(super) is_applied: bool,
    pub(super) removed: usize,
    pub(super) snapshots: Vec<SnapshotRow>,
}

#[derive(Deserialize)]
struct TransactRows {
    refused_calls: Vec<usize>,
    /// The session, the id and the owner of each removed entry.
    removed: Option<HashSet<(i64, i64, String)>>,
    #[serde(default)]
    snapshots: Vec<SnapshotRow>,
}

const fn first_call<T>(row: T) -> CallRow<T> {
    CallRow { call: 0, row }
}

impl TransactRequest {
    /// Removes entries without a condition.
    pub(super) fn removing(session: Option<i64>, entries: &[Entry]) -> Self {
        let mut request = Self::of(session, &[], || 0);
        entries.iter().for_each(|entry| request.remove(RowKey::of(entry)));
        request
    }

    /// Makes all changes or none, and reads their names. `next_id` numbers the new entries.
    pub(super) fn of(session: Option<i64>, changes: &[NameChange], next_id: impl Fn() -> i64) -> Self {
        let mut request = Self {
            session,
            ..Self::default()
        };
        changes.iter().for_each(|change| request.add(change, &next_id));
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
            let (name, if_empty) = (name(), true);
            self.conditions.push(first_call(ConditionRow::Empty { name, if_empty }));
        }
        if let Some(version) = change.if_record {
            let (name, version) = (name(), version.unwrap_or(0));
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
                turn: 0,
                id: next_id(),
                owner: entry.owner.as_str().to_owned(),
                name: name(),
                role,
                text,
                position: entry.position,
            }));
        }
        if let Some(text) = &change.record {
            self.is_durable = true;
            self.records.push(first_call(RecordRow {
                name: name(),
                text: text.as_deref().map(escape),
                is_ephemeral: change.is_record_ephemeral,
            }));
        }
        let owners = change.excerpt_for.as_ref();
        let owners = owners.map(|owner| owner.permits().chain([owner.as_str()]).map(str::to_owned).collect());
        self.reads.push(ReadRow { name: name(), owners });
    }

    /// The removal of an own entry needs no flush, because this session removes it again if a crash restores it.
    fn remove(&mut self, mut key: RowKey) {
        self.is_durable |= Some(key.session) != self.session;
        let name = take(&mut key.name);
        if self.locks.last() != Some(&name) {
            self.locks.push(name.clone());
        }
        self.removals.push(first_call(RemovalRow { name, key }));
    }

    pub(super) const fn is_read(&self) -> bool {
        self.locks.is_empty()
    }

    pub(super) const fn may_flush(&self) -> bool {
        self.is_durable || self.must_flush || self.generation.is_some()
    }
}

/// Several calls in one request.
#[derive(Default)]
pub(super) struct TransactBatch {
    request: TransactRequest,
    /// How many calls lock each name.
    writers: HashMap<String, usize>,
    /// For each call, the indices of its reads. Equal reads are sent once.
    reads: Vec<Vec<usize>>,
}

impl TransactBatch {
    /// The server checks all conditions first, so one must not depend on an earlier call. `if_empty` is only a hint.
    pub(super) fn has_room_for(&self, next: &TransactRequest) -> bool {
        let own = &self.request;
        let is_binding = |condition: &CallRow<_>| !matches!(condition.row, ConditionRow::Empty { .. });
        let shares_name = || next.locks.iter().any(|name| self.writers.contains_key(name));
        let size = |request: &TransactRequest| request.reads.len() + request.removals.len() + request.additions.len();
        self.reads.is_empty()
            || ((own.session, own.generation, own.is_durable) == (next.session, next.generation, next.is_durable)
                && self.reads.len() < MAX_CALLS
                && size(own) + size(next) <= 2 * MAX_ENTRIES_PER_COMMIT
                && !(next.conditions.iter().any(is_binding) && shares_name()))
    }

    pub(super) fn push(&mut self, mut next: TransactRequest) {
        fn append<T>(all: &mut Vec<CallRow<T>>, rows: Vec<CallRow<T>>, call: usize) {
            all.extend(rows.into_iter().map(|CallRow { row, .. }| CallRow { call, row }));
        }
        let (own, call) = (&mut self.request, self.reads.len());
        for CallRow { row, .. } in &mut next.additions {
            row.turn = self.writers.get(&row.name).copied().unwrap_or(0);
            own.turns = own.turns.max(row.turn + 1);
        }
        next.locks.sort_unstable();
        next.locks.dedup();
        for name in next.locks {
            *self.writers.entry(name).or_default() += 1;
        }
        (own.session, own.generation) = (next.session, next.generation);
        own.is_durable |= next.is_durable;
        own.must_flush |= next.must_flush;
        append(&mut own.conditions, next.conditions, call);
        append(&mut own.removals, next.removals, call);
        append(&mut own.additions, next.additions, call);
        append(&mut own.records, next.records, call);
        let index = |read: ReadRow| {
            let is_whole = read.owners.is_none();
            let known = own.reads.iter().position(|known| is_whole && *known == read);
            known.unwrap_or_else(|| {
                own.reads.push(read);
                own.reads.len() - 1
            })
        };
        self.reads.push(next.reads.into_iter().map(index).collect());
    }

    pub(super) fn encode(&mut self) -> String {
        self.request.locks.extend(self.writers.drain().map(|(name, _)| name));
        serde_json::to_string(&self.request).expect("the request has only strings and numbers")
    }

    /// Returns one reply for each call.
    pub(super) fn decode(self, reply: &str) -> Result<Vec<TransactReply>, StepError> {
        let rows: TransactRows = serde_json::from_str(reply).map_err(malformed_reply)?;
        if rows.snapshots.len() != self.request.reads.len() {
            return Err(malformed_reply("a snapshot is missing"));
        }
        let reply = |(call, reads): (_, &Vec<usize>)| TransactReply {
            is_applied: !rows.refused_calls.contains(&call),
            removed: 0,
            snapshots: reads.iter().map(|&read| rows.snapshots[read].clone()).collect(),
        };
        let mut replies = Vec::from_iter(self.reads.iter().enumerate().map(reply));
        // An entry that several calls remove counts for the first.
        let mut removed = rows.removed.unwrap_or_default();
        for CallRow { call, row } in self.request.removals {
            let (reply, key) = (&mut replies[call], row.key);
            reply.removed += usize::from(reply.is_applied && removed.remove(&(key.session, key.id, key.owner)));
        }
        Ok(replies)
    }
}
