//! The entries that a session has removed, but whose removal may not be on disk yet.
//!
//! A release does not wait for a flush, so a crash of the server can restore its entry. That entry would block its name
//! for as long as the session lasts. So the session (`session.rs`) remembers each removal here. It removes the entry
//! again if it reappears, and forgets it once a *flushed read* has shown that it is gone. Such a read replies only
//! after everything that it has seen is on disk.

use super::rows::RowKey;
use crate::base::random::HashMap;

#[derive(Debug, Default)]
pub(super) struct UnflushedRemovals {
    /// The removed entries by their ids. Each has the sequence number of its latest removal.
    keys: HashMap<i64, (RowKey, u64)>,
    /// The sequence number of the latest removal of any entry.
    count: u64,
}

impl UnflushedRemovals {
    pub(super) fn insert(&mut self, key: RowKey) {
        self.count += 1;
        self.keys.insert(key.id, (key, self.count));
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.keys.contains_key(&id)
    }

    pub(super) fn to_vec(&self) -> Vec<(RowKey, u64)> {
        self.keys.values().cloned().collect()
    }

    /// Forgets a removal, because a flushed read has not found its entry.
    ///
    /// The argument is an element of `to_vec`, taken before that read. If the session has removed the same entry again
    /// since, the removal stays remembered, because the read may not cover the newer one.
    pub(super) fn confirm(&mut self, (key, number): &(RowKey, u64)) {
        if self.keys.get(&key.id).is_some_and(|(_, latest)| latest == number) {
            self.keys.remove(&key.id);
        }
    }
}
