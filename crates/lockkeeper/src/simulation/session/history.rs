//! The entries and the record of one name in the session model, with their recent history.
//!
//! The *revision* is a counter that rises with each write to the server. A removed entry is not deleted at once, but
//! marked with the revision of its removal. So a stale read can see the name as it was at an earlier revision, and a
//! crash can undo a removal.

use std::time::Duration;

use crate::backend::session::snapshot::{Entry, ObjectRecord};

#[derive(Clone, Debug, Default)]
pub(super) struct NameHistory {
    /// Ordered by position, and then by age.
    pub(super) entries: Vec<Versioned<StoredEntry>>,
    pub(super) records: Vec<Versioned<ObjectRecord>>,
    /// The revisions at which the name has changed, in order.
    changes: Vec<u64>,
    /// Whether the name's parent node exists. As on ZooKeeper, that node stays after the last entry is gone.
    pub(super) has_parent: bool,
}

/// An entry or a record, and the revisions at which it exists.
#[derive(Clone, Debug)]
pub(super) struct Versioned<T> {
    pub(super) value: T,
    /// The session that owns the value. The value is removed when that session ends.
    pub(super) session: Option<u64>,
    pub(super) added: u64,
    pub(super) removed: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct StoredEntry {
    pub(super) entry: Entry,
    /// When the entry expires, if it is a job's mark. `None` on etcd, where the server removes a mark by itself.
    pub(super) expires: Option<Duration>,
}

impl<T> Versioned<T> {
    pub(super) const fn new(value: T, session: Option<u64>, added: u64) -> Self {
        Self {
            value,
            session,
            added,
            removed: None,
        }
    }

    fn exists_at(&self, revision: u64) -> bool {
        self.added <= revision && self.removed.is_none_or(|removed| removed > revision)
    }
}

/// Stands for the latest revision.
pub(super) const LATEST: u64 = u64::MAX;

impl NameHistory {
    pub(super) fn entries_at(&self, revision: u64) -> impl Iterator<Item = &Versioned<StoredEntry>> + Clone {
        self.entries.iter().filter(move |stored| stored.exists_at(revision))
    }

    pub(super) fn record_at(&self, revision: u64) -> Option<&Versioned<ObjectRecord>> {
        self.records.iter().find(|record| record.exists_at(revision))
    }

    /// The revision of the name's last change up to `revision`, or 0 if there is none.
    pub(super) fn changed_at(&self, revision: u64) -> u64 {
        let last = self.changes.iter().rfind(|change| **change <= revision);
        last.copied().unwrap_or(0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries_at(LATEST).next().is_none() && self.record_at(LATEST).is_none()
    }

    /// The index of an entry that exists now.
    pub(super) fn find(&self, wanted: &Entry) -> Option<usize> {
        let position = |stored: &Versioned<StoredEntry>| stored.value.entry.position;
        let first = self.entries.partition_point(|one| position(one) < wanted.position);
        let mut alike = (first..self.entries.len()).take_while(|&at| position(&self.entries[at]) == wanted.position);
        alike.find(|&at| self.entries[at].removed.is_none() && self.entries[at].value.entry.key == wanted.key)
    }

    pub(super) fn add(&mut self, new: Versioned<StoredEntry>) {
        let position = new.value.entry.position;
        let index = self.entries.partition_point(|one| one.value.entry.position <= position);
        self.entries.insert(index, new);
    }

    pub(super) fn delete_record(&mut self, revision: u64) {
        if let Some(record) = self.records.last_mut() {
            record.removed.get_or_insert(revision);
        }
    }

    /// Notes a change at `revision`, and discards the history before `oldest`.
    ///
    /// `oldest` is the earliest revision that a read or a crash can still go back to.
    pub(super) fn note_change(&mut self, revision: u64, oldest: u64) {
        let is_needed = |removed: Option<u64>| removed.is_none_or(|removed| removed > oldest);
        self.entries.retain(|stored| is_needed(stored.removed));
        self.records.retain(|record| is_needed(record.removed));
        let oldest_change = self.changed_at(oldest);
        self.changes.retain(|change| *change >= oldest_change);
        self.changes.push(revision);
        self.has_parent = true;
    }

    /// Brings back the entries that were removed after `flushed`. Returns whether there were any.
    pub(super) fn restore_after(&mut self, flushed: u64) -> bool {
        let mut has_restored = false;
        for stored in &mut self.entries {
            has_restored |= stored.removed.take_if(|removed| *removed > flushed).is_some();
        }
        has_restored
    }
}
