//! Chooses the keys for new entries, so that a keeper reuses a few keys under each name.
//!
//! etcd keeps each deleted key in its index until a compaction, and a read of a prefix walks all those keys. With a new
//! key for each entry, a name would get slower with every hold. So a key consists of a random id of the keeper and a
//! small number, the *slot*. A new entry takes the lowest slot that is free under its name.
//!
//! A *folder* is the start of such a key: `NAME/`, or `NAME/read/` and `NAME/write/` for a read-write lock. The key's
//! value identifies the entry. It starts with the id of the first etcd lease of the entry's session.
//!
//! Safety does not depend on this table being right. A transaction adds an entry only if its key does not exist. It
//! removes or moves an entry only if the key still has that entry's value, and no value is used twice. Whenever it is
//! unclear whether a slot is free, the table [starts again](SlotTable::reset) with a new id.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::keys::{StoredKey, lease_in};
use crate::base::lock;
use crate::base::random::HashMap;

/// The slots of one client. All its sessions share the table, because an idle session is closed after seconds, and a
/// new id for each session would create new keys again.
#[derive(Debug, Default)]
pub(super) struct SlotTable(Mutex<TableState>);

#[derive(Debug)]
struct TableState {
    id: u64,
    /// The slots of each folder that has any in use. The map's key is the etcd key without its final `-SLOT`.
    folders: HashMap<String, Slots>,
}

impl Default for TableState {
    fn default() -> Self {
        Self {
            id: fastrand::u64(..),
            folders: HashMap::default(),
        }
    }
}

/// The slots of one folder. Each number from 0 up to the highest slot so far is either in `used` or in `free`.
#[derive(Debug, Default)]
struct Slots {
    /// The slots that may exist on the server, each with the value of its entry.
    used: HashMap<usize, String>,
    free: BTreeSet<usize>,
}

impl SlotTable {
    /// Reserves a slot in a folder for a value, and returns its key.
    pub(super) fn take(&self, folder: &str, value: &str) -> String {
        let mut table = lock(&self.0);
        let stem = format!("{folder}{:x}", table.id);
        let slots = table.folders.entry(stem.clone()).or_default();

        // If no slot is free, `used` has exactly the numbers below its length, so that length is the next one.
        let slot = slots.free.pop_first().unwrap_or(slots.used.len());
        slots.used.insert(slot, value.to_owned());
        format!("{stem}-{slot}")
    }

    /// Frees the slot of an entry that is known not to exist. Returns whether that entry still had the slot.
    pub(super) fn free(&self, entry: StoredKey<'_>) -> bool {
        let Some((stem, Ok(slot))) = entry.key.rsplit_once('-').map(|(stem, slot)| (stem, slot.parse())) else {
            return false;
        };

        let folders = &mut lock(&self.0).folders;
        let Some(slots) = folders
            .get_mut(stem)
            .filter(|slots| slots.used.get(&slot).is_some_and(|value| Some(&**value) == entry.value))
        else {
            return false;
        };

        slots.used.remove(&slot);
        slots.free.insert(slot);
        if slots.used.is_empty() {
            folders.remove(stem);
        }
        true
    }

    /// Forgets all slots and chooses a new id, so that no earlier key is used again.
    pub(super) fn reset(&self) {
        *lock(&self.0) = TableState::default();
    }

    /// Resets the table if the session with this first lease has ended with slots in use. Their keys may still exist on
    /// the server, and nothing would ever free those slots.
    pub(super) fn end_session(&self, lease: i64) {
        let has_slots = lock(&self.0)
            .folders
            .values()
            .flat_map(|slots| slots.used.values())
            .any(|value| lease_in(value) == Some(lease));
        if has_slots {
            self.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry<'a>(key: &'a str, value: &'a str) -> StoredKey<'a> {
        let value = Some(value);
        StoredKey { key, value }
    }

    #[test]
    fn the_lowest_free_slot_is_taken_and_an_unused_name_is_forgotten() {
        let table = SlotTable::default();
        let take = |value| table.take("name/", value);
        let [x, y, z] = ["x", "y", "z"].map(take);

        assert!(table.free(entry(&y, "y")) && table.free(entry(&x, "x")));
        assert_eq!(take("later"), x);
        assert!(
            !table.free(entry(&x, "x")),
            "a repeated removal has freed a later entry's slot"
        );
        assert_eq!(take("v"), y);

        for (key, value) in [(&x, "later"), (&y, "v"), (&z, "z")] {
            assert!(table.free(entry(key, value)));
        }
        assert!(lock(&table.0).folders.is_empty());
    }

    #[test]
    fn keys_outlast_a_session_unless_it_has_left_an_entry() {
        let table = SlotTable::default();
        let key = table.take("name/", "a-1");
        table.free(entry(&key, "a-1"));
        table.end_session(0xa);
        assert_eq!(table.take("name/", "b-1"), key);

        table.end_session(0xb);
        assert!(lock(&table.0).folders.is_empty());
        assert_ne!(table.take("name/", "c-1"), key);
    }
}
