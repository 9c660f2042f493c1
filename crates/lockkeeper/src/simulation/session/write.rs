//! How the session model's server serves writes: commits, removals of entries, and the marks of jobs.

use std::time::Duration;

use super::flavour::{EmptyCheck, EntryMove};
use super::history::{LATEST, StoredEntry, Versioned};
use super::server::{ServerState, WakerKey};
use crate::backend::session::snapshot::{Entry, ObjectRecord};
use crate::backend::session::store::{Committed, NameChange, NewEntry, RecordWrite};

/// Why the server did not run a commit.
pub(super) enum Rejection {
    SessionGone,
    /// The commit was sent before a `settle` of its session, but arrived after it.
    Settled,
}

/// Splits an entry's key into the session that added the entry, and the name.
///
/// A key is `SESSION/ID/NAME`. A job's mark belongs to no session, and has 0 there.
pub(super) fn parts_of(entry: &Entry) -> (u64, &str) {
    let mut parts = entry.key.splitn(3, '/');
    let session = parts.next().and_then(|session| session.parse().ok());
    (session.unwrap_or(0), parts.nth(1).unwrap_or_default())
}

pub(super) fn writes(change: &NameChange) -> bool {
    !change.add.is_empty() || !change.remove.is_empty() || change.record.is_some()
}

impl ServerState {
    /// Applies all changes if all their conditions hold, and otherwise none. Returns a snapshot for each change.
    pub(super) fn commit(
        &mut self,
        session: u64,
        generation: u64,
        changes: &[NameChange],
    ) -> Result<Committed, Rejection> {
        let has_writes = changes.iter().any(writes);
        match self.sessions.get(&session) {
            None if has_writes || self.freedoms.needs_session => return Err(Rejection::SessionGone),
            Some(stored) if has_writes && stored.generation > generation => return Err(Rejection::Settled),
            _ => {}
        }

        let is_applied = changes.iter().all(|change| self.allows(change));
        let first_new = if is_applied && has_writes {
            self.apply(session, changes)
        } else {
            LATEST
        };

        let revision = self.revision_to_read(session, changes);
        Ok(Committed {
            is_applied,
            snapshots: changes
                .iter()
                .map(|change| self.snapshot_for(change, revision, first_new))
                .collect(),
        })
    }

    /// Whether the conditions of a change hold.
    fn allows(&self, change: &NameChange) -> bool {
        let history = self.names.get(change.name.as_str());
        let version = history.and_then(|history| Some(history.record_at(LATEST)?.value.version));
        let has_entries = history.is_some_and(|history| history.entries_at(LATEST).next().is_some());
        let is_occupied = match self.freedoms.empty_check {
            EmptyCheck::Nothing => false,
            EmptyCheck::Entries => has_entries,
            EmptyCheck::EntriesOrRecord => has_entries || version.is_some(),
        };

        !(change.if_empty && is_occupied)
            && change.if_record.is_none_or(|expected| expected.version() == version)
            && change.remove.iter().all(|entry| self.exists(entry))
    }

    pub(super) fn exists(&self, entry: &Entry) -> bool {
        let history = self.names.get(parts_of(entry).1);
        history.is_some_and(|history| history.find(entry).is_some())
    }

    /// Applies the changes in one transaction, and returns its revision.
    fn apply(&mut self, session: u64, changes: &[NameChange]) -> u64 {
        let only_releases = |change: &NameChange| {
            change.add.is_empty() && change.record.is_none() && are_own(Some(session), &change.remove)
        };
        self.begin_write(!changes.iter().all(only_releases));
        let revision = self.revision;

        for change in changes.iter().filter(|change| writes(change)) {
            let name = change.name.as_str();
            if change.is_move {
                for entry in &change.remove {
                    self.move_entry(entry, session);
                }
                self.note_change(name);
                continue;
            }

            for entry in &change.remove {
                self.mark_as_removed(entry);
            }

            let first_id = self.last_id + 1;
            for new in &change.add {
                let distinct = self.freedoms.has_distinct_positions;
                let position = if distinct { self.last_id + 1 } else { first_id };
                self.add(name, Some(session), new, position.cast_signed(), None);
            }

            if let Some(write) = &change.record {
                let text = write.text().map(str::to_owned);
                let is_ephemeral = matches!(write, RecordWrite::Ephemeral(_));
                let session = is_ephemeral.then_some(session);
                let history = self.history_mut(name);
                history.delete_record(revision);
                let version = revision;
                let record = text.map(|text| Versioned::new(ObjectRecord { text, version }, session, revision));
                history.records.extend(record);
            }

            self.note_change(name);
        }
        revision
    }

    /// Adds an entry in the current transaction. The entry gets the position `last`, unless `new` specifies one.
    fn add(&mut self, name: &str, session: Option<u64>, new: &NewEntry, last: i64, ttl: Option<Duration>) -> Entry {
        self.last_id += 1;
        let tokens = self.freedoms.tokens_of_entry(self.token_revision(self.revision));
        let entry = Entry {
            held_for: None,
            key: format!("{}/{}/{name}", session.unwrap_or(0), self.last_id),
            owner: new.owner.clone(),
            is_foreign: false,
            may_be_data: false,
            role: new.role,
            position: new.position.unwrap_or(last),
            token: (self.freedoms.tokens_at_entry)(new.role).then_some(tokens),
            text: new.text.as_deref().map(str::to_owned),
            session: None,
            time_left: None,
        };

        let stored = StoredEntry {
            entry: entry.clone(),
            expires: ttl.map(|ttl| self.now.saturating_add(ttl)),
        };
        let stored = Versioned::new(stored, session, self.revision);
        self.history_mut(name).add(stored);
        entry
    }

    fn move_entry(&mut self, entry: &Entry, session: u64) {
        let (_, name) = parts_of(entry);
        let revision = self.revision;
        let index = self.names[name].find(entry).expect("the condition holds");
        let mut moved = self.names[name].entries[index].value.clone();

        match self.freedoms.entry_move {
            EntryMove::KeepsKey => self.history_mut(name).entries[index].session = Some(session),
            EntryMove::ChangesKey => {
                self.mark_as_removed(entry);
                self.last_id += 1;
                moved.entry.key = format!("{session}/{}/{name}", self.last_id);
                self.history_mut(name)
                    .add(Versioned::new(moved, Some(session), revision));
            }
            EntryMove::Impossible => unreachable!("this store cannot move entries"),
        }
    }

    fn mark_as_removed(&mut self, entry: &Entry) {
        let revision = self.revision;
        let history = self.history_mut(parts_of(entry).1);
        if let Some(index) = history.find(entry) {
            history.entries[index].removed = Some(revision);
        }
        self.wakers.remove(&WakerKey::Entry(entry.key.clone()));
    }

    /// Removes entries on behalf of `session`, or without a session. Returns how many of the entries existed.
    pub(super) fn remove(&mut self, session: Option<u64>, entries: &[Entry]) -> usize {
        let is_durable = !are_own(session, entries);
        let mut removed = 0;

        // Each entry gets its own transaction, because no store promises to remove all of them at once.
        for entry in entries {
            if self.exists(entry) {
                self.begin_write(is_durable);
                self.mark_as_removed(entry);
                self.note_change(parts_of(entry).1);
                removed += 1;
            }
        }

        if is_durable {
            self.flush();
        }
        self.note_seen(session, self.revision);
        removed
    }

    pub(super) fn add_mark(&mut self, session: u64, name: &str, start: i64, ttl: Duration) {
        let has_leases = self.freedoms.has_leases;

        // etcd has one key for the mark, and keeps the higher value.
        let history = self.names.get(name).filter(|_| has_leases);
        let earlier = history.and_then(|history| Some(history.entries_at(LATEST).next()?.value.entry.clone()));

        if earlier.as_ref().is_none_or(|earlier| earlier.position <= start) {
            self.begin_write(true);
            if let Some(earlier) = &earlier {
                self.mark_as_removed(earlier);
            }
            let mark = self.add(name, None, &NewEntry::mark(start), 0, (!has_leases).then_some(ttl));
            self.note_change(name);
            if has_leases {
                let end = self.now.saturating_add(self.freedoms.granted(ttl));
                self.leased_marks.insert((end, self.last_id), mark);
            }
        }

        self.note_seen(Some(session), self.revision);
    }

    pub(super) fn delete_empty_parent(&mut self, name: &str) -> bool {
        let history = self.names.get_mut(name).filter(|history| history.is_empty());
        history.is_some_and(|history| std::mem::take(&mut history.has_parent)) && self.freedoms.keeps_parents
    }
}

/// Whether `session` has added all of these entries.
fn are_own(session: Option<u64>, entries: &[Entry]) -> bool {
    entries.iter().all(|entry| Some(parts_of(entry).0) == session)
}
