//! The entries whose removal may not be flushed. A crash of the server can restore them, and they would block their names
//! for as long as the session lives.

use super::rows::RowKey;
use crate::base::random::HashMap;

#[derive(Debug, Default)]
pub(super) struct UnflushedRemovals {
    /// By the entry's id, each with the number of its latest removal.
    keys: HashMap<i64, (RowKey, u64)>,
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

    /// Forgets a removal after a flushed read has lacked its entry, unless the entry had to be removed again since.
    pub(super) fn confirm(&mut self, (key, number): &(RowKey, u64)) {
        if self.keys.get(&key.id).is_some_and(|(_, latest)| latest == number) {
            self.keys.remove(&key.id);
        }
    }
}
