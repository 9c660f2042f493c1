//! How the session model's server serves reads.
//!
//! A read deliberately returns as little data, and as old a state, as the trait `Session` allows the imitated store.
//! Tests then fail if the engine relies on more than the trait promises.

use std::ops::Bound;

use super::history::{LATEST, NameHistory, StoredEntry, Versioned};
use super::server::ServerState;
use super::write::writes;
use crate::backend::session::snapshot::{Entry, MAX_TIMED_ENTRIES, Role, SHORT_QUEUE, Snapshot, excerpt};
use crate::backend::session::store::NameChange;
use crate::base::name::Name;
use crate::engine::{Cursor, Page};

/// Small, so that tests need few names for several pages.
const NAMES_PER_PAGE: usize = 16;

impl ServerState {
    /// Notes that a session has seen `revision`, so that its later lagging reads return nothing older.
    pub(super) fn note_seen(&mut self, session: Option<u64>, revision: u64) {
        if let Some(session) = session.and_then(|session| self.sessions.get_mut(&session)) {
            session.seen = session.seen.max(revision);
        }
    }

    /// Picks a recent revision at random, but none before `oldest`.
    fn lagging_revision(&self, oldest: u64) -> u64 {
        let first = self.recent.partition_point(|(revision, _)| *revision < oldest);
        let chosen = (!self.is_steady).then(|| fastrand::usize(first..=self.recent.len()));
        let chosen = chosen.and_then(|index| self.recent.get(index));
        chosen.map_or(self.revision, |(revision, _)| *revision)
    }

    /// Chooses the revision that a commit's snapshots show. Flushes earlier writes if the read must be durable.
    pub(super) fn revision_to_read(&mut self, session: u64, changes: &[NameChange]) -> u64 {
        // A writer takes its token from the revision that it reads, so a crash must not undo that revision.
        let is_own_writer =
            |it: &Versioned<StoredEntry>| it.session == Some(session) && it.value.entry.role == Role::Writer;
        let has_writer = |history: &NameHistory| history.entries_at(LATEST).any(is_own_writer);
        let needs_flush = |change: &NameChange| {
            change.must_be_durable || self.names.get(change.name.as_str()).is_some_and(has_writer)
        };
        let is_durable = self.freedoms.loses_releases && changes.iter().any(needs_flush);

        let is_plain = |change: &NameChange| !writes(change) && change.if_record.is_none();
        let revision = match self.sessions.get(&session) {
            _ if is_durable || !changes.iter().all(is_plain) => self.revision,
            Some(stored) if self.freedoms.lags && changes.iter().all(|change| change.may_lag) => {
                self.lagging_revision(stored.seen)
            }
            _ => self.deposed_at.unwrap_or(self.revision),
        };

        if is_durable {
            self.flush();
        }
        self.note_seen(Some(session), revision);
        revision
    }

    /// Builds the snapshot that a commit returns for one of its changes.
    ///
    /// Entries with a revision of at least `first_new` were added by this commit.
    pub(super) fn snapshot_for(&self, change: &NameChange, revision: u64, first_new: u64) -> Snapshot {
        let mut snapshot = self.snapshot(&change.name, revision, |history| {
            let mut stored: Vec<_> = history.entries_at(revision).collect();
            if let Some(owner) = &change.excerpt_for
                && history.record_at(revision).is_none()
            {
                let kept = excerpt(&stored.iter().map(|stored| &stored.value.entry), owner);
                let kept: Vec<_> = kept.into_iter().map(std::ptr::from_ref).collect();
                stored.retain(|stored| kept.contains(&std::ptr::from_ref(&stored.value.entry)));
            }

            let describe = |stored: &Versioned<StoredEntry>| {
                let mut entry = self.describe(&stored.value);
                if self.freedoms.omits_optional_fields {
                    entry.text = None;
                    entry.token = entry.token.filter(|_| stored.added >= first_new);
                }
                entry
            };
            stored.into_iter().map(describe).collect()
        });

        if let Some(owner) = &change.excerpt_for
            && snapshot.record.is_some()
        {
            let is_own = |entry: &&Entry| {
                owner
                    .permits()
                    .chain([owner.as_str()])
                    .any(|id| id == entry.owner.as_str())
            };
            let first_own = snapshot
                .with_role(Role::Permit)
                .find(is_own)
                .map_or(i64::MAX, |own| own.position);
            let is_older = |entry: &mut Entry| entry.role == Role::Permit && entry.position < first_own;
            snapshot.older_permits = snapshot.entries.extract_if(.., is_older).count();
        }
        snapshot
    }

    pub(super) fn inspect(&self, name: &Name) -> Snapshot {
        let describe = |(index, stored): (usize, &Versioned<StoredEntry>)| {
            let mut entry = self.describe(&stored.value);
            entry.session = stored.session.map(|session| format!("session {session}"));
            // ZooKeeper does not report when a session expires.
            if let Some(session) = stored.session.and_then(|session| self.sessions.get(&session))
                && !self.freedoms.proves_previous_heartbeat
                && (index < MAX_TIMED_ENTRIES || !self.freedoms.has_leases)
            {
                entry.time_left = Some(self.freedoms.granted(session.expires.saturating_sub(self.now)));
            }
            entry
        };

        self.snapshot(name, self.revision, |history| {
            history.entries_at(LATEST).enumerate().map(describe).collect()
        })
    }

    fn snapshot(&self, name: &Name, revision: u64, entries: impl FnOnce(&NameHistory) -> Vec<Entry>) -> Snapshot {
        let unused = NameHistory::default();
        let history = self.names.get(name.as_str()).unwrap_or(&unused);
        Snapshot {
            name: name.clone(),
            revision: if self.freedoms.has_global_revision {
                revision
            } else {
                history.changed_at(revision)
            },
            entries: entries(history),
            older_permits: 0,
            record: history.record_at(revision).map(|record| record.value.clone()),
        }
    }

    fn describe(&self, stored: &StoredEntry) -> Entry {
        Entry {
            time_left: stored.expires.map(|expires| expires.saturating_sub(self.now)),
            ..stored.entry.clone()
        }
    }

    /// Lists the entries of a session.
    ///
    /// Unless the read must be durable, it shows a random recent revision, which may precede the session's last write.
    pub(super) fn entries_of(&mut self, session: u64, must_be_durable: bool) -> Vec<(Name, Entry)> {
        let revision = if must_be_durable {
            self.flush();
            self.revision
        } else {
            self.lagging_revision(0)
        };

        let mut entries = Vec::new();
        for (name, history) in &self.names {
            for stored in history.entries_at(revision).filter(|it| it.session == Some(session)) {
                let mut entry = stored.value.entry.clone();
                entry.token = None;
                entry.text = None;
                entries.extend(Name::new(name).map(|name| (name, entry)));
            }
        }
        entries
    }

    pub(super) fn list(&self, prefix: &str, cursor: &Cursor) -> Page {
        let from = match cursor.position::<Option<String>>() {
            Some(last) => Bound::Excluded(last),
            None => Bound::Included(prefix.to_owned()),
        };
        let names = self.names.range((from, Bound::Unbounded));
        let names = names.take_while(|(name, _)| name.starts_with(prefix));
        let is_listed =
            |history: &NameHistory| !history.is_empty() || (self.freedoms.keeps_parents && history.has_parent);
        let names = names.filter(|(_, history)| is_listed(history)).take(NAMES_PER_PAGE);
        let names: Vec<_> = names.map(|(name, _)| name.clone()).collect();

        let next = names.get(NAMES_PER_PAGE - 1).map(|last| Cursor::at(Some(last.clone())));
        (names, next)
    }

    pub(super) fn is_crowded(&self, name: &Name) -> bool {
        self.names.get(name.as_str()).is_some_and(|history| {
            history.entries_at(LATEST).count() + usize::from(history.record_at(LATEST).is_some()) > SHORT_QUEUE
        })
    }
}
