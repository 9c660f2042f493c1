//! Recognises from its number that a new entry is alone, which saves listing a name that only this session uses.
//!
//! Every new child raises its parent's counter. If the previous entry was alone and is gone, the entry with the next
//! number is alone too, unless the parent was deleted and has counted up to the same number again. That takes
//! transactions, and the zxids of the two entries say how many there were at most.

use std::collections::HashMap;

use super::node::{LAST_NUMBER, parent_of};
use crate::backend::session::snapshot::Entry;

const MAX_NAMES: usize = 1_024;

/// More children than one transaction adds to a name's node. The recipes of other libraries add one.
const MAX_CHILDREN_PER_TRANSACTION: u64 = 128;

/// An entry of this session that was alone under its name after it was added.
#[derive(Debug)]
pub(super) struct SoleEntry {
    entry: Entry,
    is_removed: bool,
}

impl SoleEntry {
    /// Whether `next`, which was added after this entry's removal, is surely alone.
    pub(super) fn vouches_for(&self, next: &Entry) -> bool {
        let (Some(before), Some(after)) = (self.entry.token, next.token) else {
            return false;
        };
        // The removal and the addition are two transactions.
        let too_few_to_count_again = 2 + self.entry.position.unsigned_abs() / MAX_CHILDREN_PER_TRANSACTION;
        next.position < LAST_NUMBER
            && next.position - 1 == self.entry.position
            && after.abs_diff(before) <= too_few_to_count_again
    }
}

/// The latest sole entry of some names, by the path of the name.
#[derive(Debug, Default)]
pub(super) struct SoleEntries(HashMap<String, SoleEntry>);

impl SoleEntries {
    pub(super) fn insert(&mut self, entry: Entry) {
        if self.0.len() == MAX_NAMES {
            self.0.clear();
        }
        let is_removed = false;
        self.0
            .insert(parent_of(&entry.key).to_owned(), SoleEntry { entry, is_removed });
    }

    pub(super) fn mark_removed(&mut self, key: &str) {
        if let Some(sole) = self.0.get_mut(parent_of(key)) {
            sole.is_removed |= sole.entry.key == key;
        }
    }

    /// Forgets the entry of a name, and returns it if it was removed.
    pub(super) fn take_removed(&mut self, parent: &str) -> Option<SoleEntry> {
        self.0.remove(parent).filter(|sole| sole.is_removed)
    }
}

#[cfg(test)]
mod tests {
    use super::super::node::parse;
    use super::*;

    fn entry(number: i64, zxid: u64) -> Entry {
        Entry {
            token: Some(zxid),
            ..parse("/a", None, &format!("lock-{number:010}"), false).unwrap()
        }
    }

    #[test]
    fn only_the_next_number_after_few_transactions_is_alone() {
        for (before, after, transactions, expected) in [
            (0, 1, 2, true),
            (0, 1, 3, false),
            (1_280, 1_281, 12, true),
            (1_280, 1_281, 13, false),
            (1_280, 1_282, 3, false),
            (LAST_NUMBER - 1, LAST_NUMBER, 2, false),
        ] {
            let sole = SoleEntry {
                entry: entry(before, 100),
                is_removed: true,
            };
            assert_eq!(
                sole.vouches_for(&entry(after, 100 + transactions)),
                expected,
                "{after} {transactions}"
            );
        }
    }

    #[test]
    fn an_entry_counts_only_after_its_own_removal() {
        for (removed, expected) in [(5, true), (4, false)] {
            let mut entries = SoleEntries::default();
            entries.insert(entry(5, 100));
            entries.mark_removed(&entry(removed, 100).key);
            assert_eq!(entries.take_removed("/a").is_some(), expected);
        }
    }
}
