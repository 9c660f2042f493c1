//! The entries that a session has removed, but whose removal may not be on disk yet.
//!
//! A release does not wait for a flush, so a crash of the server can restore its entry. That entry would block its name
//! for as long as the session lasts. So the session (`session.rs`) remembers each removal here. It removes the entry
//! again if it reappears, and forgets it once a *flushed read* has shown that it is gone. Such a read replies only
//! after everything that it has seen is on disk.

use super::rows::RowKey;
use crate::base::random::HashMap;

#[derive(Clone, Debug)]
pub(super) struct UnflushedRemoval {
    pub(super) key: RowKey,
    sequence_number: u64,
}

#[derive(Debug, Default)]
pub(super) struct UnflushedRemovals {
    latest_by_id: HashMap<i64, UnflushedRemoval>,
    count: u64,
}

impl UnflushedRemovals {
    pub(super) fn insert(&mut self, key: RowKey) {
        self.count += 1;
        let sequence_number = self.count;
        self.latest_by_id
            .insert(key.id, UnflushedRemoval { key, sequence_number });
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.latest_by_id.contains_key(&id)
    }

    pub(super) fn to_vec(&self) -> Vec<UnflushedRemoval> {
        self.latest_by_id.values().cloned().collect()
    }

    /// Forgets a removal, because a flushed read has not found its entry.
    ///
    /// The argument is an element of `to_vec`, taken before that read. If the session has removed the same entry again
    /// since, the removal stays remembered, because the read may not cover the newer one.
    pub(super) fn confirm(&mut self, removal: &UnflushedRemoval) {
        let latest = self.latest_by_id.get(&removal.key.id);
        if latest.is_some_and(|latest| latest.sequence_number == removal.sequence_number) {
            self.latest_by_id.remove(&removal.key.id);
        }
    }
}
