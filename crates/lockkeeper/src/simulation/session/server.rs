//! The state of the session model's server, and how time, heartbeats and crashes change it.
//!
//! The *revision* is a counter that rises with each write. A write is *flushed* once a crash cannot undo it. `read.rs`,
//! `write.rs` and `watch.rs` serve the requests for names on this state.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::sync::oneshot;

use super::flavour::{Freedoms, MAX_LAG, SessionDefect};
use super::history::{LATEST, NameHistory};
use crate::backend::session::snapshot::{Entry, TokenBlock};

/// The number of transactions after which [`SessionDefect::TokensFall`] repeats its tokens.
const TOKEN_CYCLE: u64 = 16;

#[derive(Debug)]
pub(super) struct ServerState {
    pub(super) freedoms: Freedoms,
    pub(super) defects: Vec<SessionDefect>,
    /// Whether the random choices, such as stale reads, are turned off.
    pub(super) is_steady: bool,
    /// The time of the last [`advance`](Self::advance).
    pub(super) now: Duration,
    pub(super) revision: u64,
    /// The latest flushed revision. A crash undoes the writes after it.
    pub(super) flushed: u64,
    /// The revision at which `SessionModel::depose` was called. Reads that need not be durable still see that revision.
    pub(super) deposed_at: Option<u64>,
    /// The revisions that a stale read can see: those that were replaced within [`MAX_LAG`], each with that time.
    pub(super) recent: VecDeque<(u64, Duration)>,
    /// The last id that was given to a session or an entry.
    pub(super) last_id: u64,
    pub(super) sessions: BTreeMap<u64, StoredSession>,
    pub(super) names: BTreeMap<String, NameHistory>,
    /// The marks of jobs that the server removes by itself, as etcd does. The key is the expiry time and the entry's
    /// id.
    pub(super) leased_marks: BTreeMap<(Duration, u64), Entry>,
    /// The watches, by the name or the key that they wait for. Dropping a sender wakes its watch.
    pub(super) wakers: BTreeMap<WakerKey, Vec<oneshot::Sender<()>>>,
    /// Rises whenever all watches are broken. A watch fails if this has changed since the watch began.
    pub(super) watch_epoch: u64,
    /// Whether the server has crashed. No session expires then.
    pub(super) is_down: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WakerKey {
    Name(String),
    Entry(String),
}

#[derive(Clone, Debug)]
pub(super) struct StoredSession {
    /// The number of the client's link.
    pub(super) link: usize,
    pub(super) timeout: Duration,
    pub(super) expires: Duration,
    last_heartbeat: Duration,
    /// Whether a restart of the server has restarted the timeout.
    pub(super) was_restarted: bool,
    /// The server refuses the commits of earlier generations.
    pub(super) generation: u64,
    /// No read of the session goes back beyond this revision.
    pub(super) seen: u64,
}

impl ServerState {
    pub(super) fn new(freedoms: Freedoms) -> Self {
        Self {
            freedoms,
            defects: Vec::new(),
            is_steady: false,
            now: Duration::ZERO,
            revision: 0,
            flushed: 0,
            deposed_at: None,
            recent: VecDeque::new(),
            last_id: 0,
            sessions: BTreeMap::new(),
            names: BTreeMap::new(),
            leased_marks: BTreeMap::new(),
            wakers: BTreeMap::new(),
            watch_epoch: 0,
            is_down: false,
        }
    }

    pub(super) fn has(&self, defect: SessionDefect) -> bool {
        self.defects.contains(&defect)
    }

    /// The revision from which tokens are computed.
    pub(super) fn token_revision(&self, revision: u64) -> u64 {
        let step = u64::from(self.freedoms.revisions_per_write);
        if self.has(SessionDefect::TokensFall) {
            revision % (TOKEN_CYCLE * step) + step
        } else {
            revision
        }
    }

    pub(super) fn tokens_at(&self, revision: u64) -> TokenBlock {
        self.freedoms.tokens_at(self.token_revision(revision))
    }

    /// Sets the server's time, and removes the sessions and marks that have expired.
    pub(super) fn advance(&mut self, now: Duration) {
        self.now = now;
        while self.recent.front().is_some_and(|(_, until)| *until + MAX_LAG <= now) {
            self.recent.pop_front();
        }
        if self.is_down {
            return;
        }

        self.end_sessions(|_, session| session.expires <= now);
        while let Some(first) = self.leased_marks.first_entry().filter(|first| first.key().0 <= now) {
            let mark = first.remove();
            self.remove(None, &[mark]);
        }
    }

    /// When the next session or mark expires. `None` while the server is down.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        let sessions = self.sessions.values().map(|session| session.expires);
        let mark = self.leased_marks.keys().next().map(|(end, _)| *end);
        sessions.chain(mark).min().filter(|_| !self.is_down)
    }

    /// Starts a transaction by raising the revision.
    ///
    /// The transaction is flushed, together with all earlier ones, if it `is_durable` or the store flushes every write.
    pub(super) fn begin_write(&mut self, is_durable: bool) {
        self.recent.push_back((self.revision, self.now));
        self.revision += u64::from(self.freedoms.revisions_per_write);
        if is_durable || !self.freedoms.loses_releases {
            self.flush();
        }
    }

    pub(super) const fn flush(&mut self) {
        self.flushed = self.revision;
    }

    /// Notes that the current transaction has changed a name.
    pub(super) fn note_change(&mut self, name: &str) {
        let lagging = self.recent.front().map_or(LATEST, |(revision, _)| *revision);
        let oldest = lagging.min(self.flushed).min(self.deposed_at.unwrap_or(LATEST));
        let revision = self.revision;
        self.history_mut(name).note_change(revision, oldest);
        self.wakers.remove(&WakerKey::Name(name.to_owned()));
    }

    pub(super) fn history_mut(&mut self, name: &str) -> &mut NameHistory {
        self.names.entry(name.to_owned()).or_default()
    }

    /// Opens a session. Returns its id and the timeout that it was granted.
    pub(super) fn open(&mut self, link: usize, timeout: Duration) -> (u64, Duration) {
        let timeout = self.freedoms.granted(timeout);
        let session = StoredSession {
            link,
            timeout,
            expires: self.now + timeout,
            last_heartbeat: self.now,
            was_restarted: false,
            generation: 0,
            seen: self.revision,
        };

        self.flush();
        self.last_id += 1;
        self.sessions.insert(self.last_id, session);
        (self.last_id, timeout)
    }

    /// Extends a session by its timeout. Returns `None` if the session is gone.
    ///
    /// The timeout counts from the earliest moment that the store allows, which on ZooKeeper is the previous heartbeat.
    pub(super) fn heartbeat(&mut self, session: u64) -> Option<()> {
        self.flush();
        let session = self.sessions.get_mut(&session)?;
        let previous = std::mem::replace(&mut session.last_heartbeat, self.now);
        let since = if self.freedoms.proves_previous_heartbeat {
            previous
        } else {
            self.now
        };
        session.expires = session.expires.max(since + session.timeout);
        Some(())
    }

    /// Makes the server refuse the session's commits from before `generation`. Returns `None` if the session is gone.
    pub(super) fn settle(&mut self, session: u64, generation: u64) -> Option<()> {
        self.flush();
        let is_ignored = self.has(SessionDefect::SettleDoesNothing);
        let session = self.sessions.get_mut(&session)?;
        if !is_ignored {
            session.generation = session.generation.max(generation);
        }
        Some(())
    }

    /// Ends the sessions that `is_meant` selects by their id and state, each in one transaction.
    pub(super) fn end_sessions(&mut self, is_meant: impl Fn(u64, &StoredSession) -> bool) {
        let meant = self.sessions.iter().filter(|(id, session)| is_meant(**id, session));
        let ids: Vec<_> = meant.map(|(id, _)| *id).collect();
        for id in ids {
            self.sessions.remove(&id);
            if !self.has(SessionDefect::EntriesOutliveTheirSession) {
                self.remove_all_of(id);
            }
        }
    }

    /// Removes an ended session's entries, and each name's record that is tied to that session, in one transaction.
    fn remove_all_of(&mut self, session: u64) {
        self.begin_write(true);

        let mut changed = Vec::new();
        for (name, history) in &mut self.names {
            let has_record = history.record_at(LATEST).is_some_and(|it| it.session == Some(session));
            if has_record {
                history.delete_record(self.revision);
            }

            let mut has_entries = false;
            for stored in &mut history.entries {
                if stored.session == Some(session) && stored.removed.is_none() {
                    stored.removed = Some(self.revision);
                    has_entries = true;
                    self.wakers.remove(&WakerKey::Entry(stored.value.entry.key.clone()));
                }
            }

            if has_record || has_entries {
                changed.push(name.clone());
            }
        }

        for name in &changed {
            self.note_change(name);
        }

        // Wake all watches. On a store where a watch needs its session, those of the ended session then fail.
        self.wakers.clear();
    }

    pub(super) fn break_watches(&mut self) {
        self.watch_epoch += 1;
        self.wakers.clear();
    }

    /// Stops the server, and undoes the writes that were not flushed.
    ///
    /// The revision still rises. On the real PostgreSQL store revisions follow the clock, so none is used twice.
    pub(super) fn crash(&mut self) {
        let mut restored = Vec::new();
        for (name, history) in &mut self.names {
            if history.restore_after(self.flushed) {
                restored.push(name.clone());
            }
        }

        self.note_rewrite(restored);
        self.is_down = true;
    }

    pub(super) fn restart(&mut self) {
        self.is_down = false;
        self.deposed_at = None;
        if self.freedoms.restarts_timeouts {
            for session in self.sessions.values_mut() {
                session.expires = self.now + session.timeout;
                session.was_restarted = true;
            }
        }
    }

    /// Notes that a crash or a restored backup has changed these names, and breaks all watches.
    ///
    /// No later read sees the state before this change.
    pub(super) fn note_rewrite(&mut self, names: Vec<String>) {
        self.begin_write(true);
        self.recent.clear();
        self.deposed_at = None;
        for name in &names {
            self.note_change(name);
        }
        self.break_watches();
    }
}
