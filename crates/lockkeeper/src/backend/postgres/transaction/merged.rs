//! The rows of all calls of a batch, as the SQL function `transact` takes them.

use serde::Serialize;

use super::request::{AdditionRow, ConditionRow, FlushNeeds, ReadRow, RecordRow, RemovalRow};

/// The JSON form of the SQL type `lockkeeper.batch`. `TransactRequest` describes the fields that both have.
#[derive(Default, Serialize)]
pub(super) struct MergedRequest {
    pub(super) session: Option<i64>,
    pub(super) generation: Option<u64>,
    #[serde(flatten)]
    pub(super) flush: FlushNeeds,
    pub(super) locks: Vec<String>,
    /// Into how many shares the server divides a name's block of fencing tokens, so that each call that adds entries
    /// gets its own. It is the highest `MergedAddition::turn` plus one.
    pub(super) turns: usize,
    pub(super) conditions: Vec<CallRow<ConditionRow>>,
    pub(super) removals: Vec<CallRow<RemovalRow>>,
    pub(super) additions: Vec<MergedAddition>,
    pub(super) records: Vec<CallRow<RecordRow>>,
    /// Each name is read once, for all calls.
    pub(super) reads: Vec<ReadRow>,
}

/// One condition or write, with the index of the call to which it belongs.
#[derive(Serialize)]
pub(super) struct CallRow<T> {
    pub(super) call: usize,
    #[serde(flatten)]
    pub(super) row: T,
}

impl<T> CallRow<T> {
    pub(super) fn all_of(call: usize, rows: Vec<T>) -> impl Iterator<Item = Self> {
        rows.into_iter().map(move |row| Self { call, row })
    }
}

/// Like a [`CallRow`], for a new entry.
#[derive(Serialize)]
pub(super) struct MergedAddition {
    pub(super) call: usize,
    /// Which share of the name's block of fencing tokens this entry gets, counted from 0. It is the number of earlier
    /// calls in the batch that write this name.
    pub(super) turn: usize,
    #[serde(flatten)]
    pub(super) row: AdditionRow,
}

impl MergedRequest {
    pub(super) fn push_addition(&mut self, addition: MergedAddition) {
        self.turns = self.turns.max(addition.turn + 1);
        self.additions.push(addition);
    }

    /// Merges a read with an earlier read of the same name, and returns its index. If either wants all entries, the
    /// merged read does too.
    pub(super) fn merge_read(&mut self, read: ReadRow) -> usize {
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

    pub(super) const fn size(&self) -> usize {
        self.reads.len() + self.removals.len() + self.additions.len()
    }
}
