//! Translates the transaction of one caller into rows: its conditions, its writes and its reads.

use std::mem::take;

use serde::Serialize;

use crate::backend::postgres::rows::{APPLICANT, RowKey, escape};
use crate::backend::session::snapshot::Role;
use crate::backend::session::store::{NameChange, NewEntry, RecordWrite};
use crate::base::name::Name;

/// See `no_record` in `constants.sql`.
const NO_RECORD: u64 = 0;

/// One call: a transaction that makes all of its writes if its conditions hold, and otherwise none.
#[derive(Clone, Debug, Default)]
pub(in crate::backend::postgres) struct TransactRequest {
    pub(super) session: Option<i64>,
    /// The session's generation when the request was made.
    ///
    /// The server refuses every request that has an older generation, or whose session has ended.
    ///
    /// `None` skips both checks, and is used for reads and for removals without a condition.
    pub(crate) generation: Option<u64>,
    pub(super) flush: FlushNeeds,
    /// The names that are written or have a condition. The server takes row locks for them, which keep other writers of
    /// these names out until its transaction ends.
    pub(super) locks: Vec<String>,
    pub(super) conditions: Vec<ConditionRow>,
    pub(super) removals: Vec<RemovalRow>,
    pub(super) additions: Vec<AdditionRow>,
    pub(super) records: Vec<RecordRow>,
    pub(super) reads: Vec<ReadRow>,
}

/// When a request needs the server to flush its log.
///
/// Normally the server commits, which frees the row locks, and then flushes if needed. These flags ask for more.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct FlushNeeds {
    /// Whether the changes must stay invisible to other clients until they are flushed, so that no client acts on a
    /// change that a crash can undo.
    pub(super) is_durable: bool,
    /// Whether the reply must wait for a flush even if nothing is written, so that no crash or failover can undo what
    /// the request has read.
    pub(super) must_flush: bool,
}

impl FlushNeeds {
    pub(super) const fn any(self) -> bool {
        self.is_durable || self.must_flush
    }
}

impl TransactRequest {
    /// A request that makes all changes or none, and reads their names. `next_id` numbers the new entries.
    pub(crate) fn of(session: i64, changes: &[NameChange], next_id: impl Fn() -> i64) -> Self {
        let mut request = Self {
            session: Some(session),
            ..Self::default()
        };
        for change in changes {
            request.push_change(change, &next_id);
        }
        request
    }

    /// Removes entries without a condition.
    pub(crate) fn removing(session: Option<i64>, keys: &[RowKey]) -> Self {
        let mut request = Self {
            session,
            ..Self::default()
        };
        for key in keys {
            request.push_removal(key.clone());
        }
        request
    }

    /// Reads all entries of a name, without a session.
    pub(crate) fn reading(name: &Name) -> Self {
        let name = escape(name.as_str());
        Self {
            reads: vec![ReadRow { name, owners: None }],
            ..Self::default()
        }
    }

    fn push_change(&mut self, change: &NameChange, next_id: impl Fn() -> i64) {
        let name = escape(change.name.as_str());
        self.flush.must_flush |= change.must_be_durable;
        if change.if_empty || change.if_record.is_some() || !change.add.is_empty() {
            self.locks.push(name.clone());
        }

        if change.if_empty {
            self.conditions.push(ConditionRow::Empty {
                name: name.clone(),
                if_empty: true,
            });
        }
        if let Some(expected) = change.if_record {
            self.conditions.push(ConditionRow::Record {
                name: name.clone(),
                version: expected.version().unwrap_or(NO_RECORD),
            });
        }

        for key in change.remove.iter().map(RowKey::of) {
            self.conditions.push(ConditionRow::Exists(key.clone()));
            self.push_removal(key);
        }
        for entry in &change.add {
            self.additions.push(AdditionRow::of(entry, next_id(), name.clone()));
        }

        if let Some(write) = &change.record {
            // Other clients act on a new record as soon as they see it, so no crash may undo it.
            self.flush.is_durable = true;
            self.records.push(RecordRow {
                name: name.clone(),
                text: write.text().map(escape),
                is_ephemeral: matches!(write, RecordWrite::Ephemeral(_)),
            });
        }

        // Ask for the entries of this owner id. A semaphore stores each permit as an entry under the permit's own id,
        // so ask for those ids too.
        let owners = change
            .excerpt_for
            .as_ref()
            .map(|owner| owner.permits().chain([owner.as_str()]).map(str::to_owned).collect());
        self.reads.push(ReadRow { name, owners });
    }

    fn push_removal(&mut self, mut key: RowKey) {
        // A crash can undo a removal that is not flushed. That is harmless for this session's own entry, because the
        // session removes it again. The removal of another session's entry has no such repair, so it must be flushed.
        self.flush.is_durable |= Some(key.session) != self.session;

        let name = take(&mut key.name);
        if self.locks.last() != Some(&name) {
            self.locks.push(name.clone());
        }
        self.removals.push(RemovalRow { name, key });
    }

    /// Whether the request only reads: it has no writes and no conditions.
    pub(crate) const fn is_read(&self) -> bool {
        self.locks.is_empty()
    }

    /// Whether the request may have to wait for a flush. Such requests have a queue of their own, so that the others do
    /// not wait behind them.
    ///
    /// Added entries are always flushed. A generation stands for that case here, because every request that adds
    /// entries has one.
    pub(crate) const fn may_flush(&self) -> bool {
        self.flush.any() || self.generation.is_some()
    }

    /// Whether the request has a condition that must be checked exactly.
    ///
    /// The condition "the name has no entries" is only a hint, which saves a try from adding an entry to a busy lock.
    /// If the entry is added anyway, the caller finds the lock busy, and removes the entry.
    pub(super) fn has_strict_condition(&self) -> bool {
        self.conditions
            .iter()
            .any(|condition| !matches!(condition, ConditionRow::Empty { .. }))
    }

    pub(super) const fn size(&self) -> usize {
        self.reads.len() + self.removals.len() + self.additions.len()
    }
}

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(super) enum ConditionRow {
    /// The name has no entries. `if_empty` is always true, and identifies this condition in the JSON.
    Empty { name: String, if_empty: bool },
    /// The name's record has this version.
    Record { name: String, version: u64 },
    /// The entry exists.
    Exists(RowKey),
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct RemovalRow {
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) key: RowKey,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct AdditionRow {
    pub(super) id: i64,
    pub(super) owner: String,
    pub(super) name: String,
    pub(super) role: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) text: Option<String>,
    /// The entry's position in the queue. With `None`, the server uses the first fencing token of the entry's share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) position: Option<i64>,
}

impl AdditionRow {
    fn of(entry: &NewEntry, id: i64, name: String) -> Self {
        let (role, text) = match entry.role {
            Role::Applicant(permits) => (APPLICANT, Some(permits.to_string())),
            role => (role.word(), entry.text.as_deref().map(escape)),
        };
        Self {
            id,
            owner: entry.owner.as_str().to_owned(),
            name,
            role,
            text,
            position: entry.position,
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct RecordRow {
    pub(super) name: String,
    pub(super) text: Option<String>,
    pub(super) is_ephemeral: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct ReadRow {
    pub(super) name: String,
    /// The owner ids for which the name is read. Of a long queue, the server then sends only the entries that matter to
    /// them. `None` asks for all entries.
    pub(super) owners: Option<Vec<String>>,
}
