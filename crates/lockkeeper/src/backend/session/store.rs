//! The traits that a store with sessions implements: what the engine needs from etcd, ZooKeeper or PostgreSQL.
//!
//! An `Ensemble` stands for the servers, and opens sessions. A `Session` adds entries in transactions, and watches
//! them. `NameAccess` has the calls that add no entry, and so can run without a session.
//!
//! Reads return a `Snapshot`: a name's entries, its record, and its *revision*, a number that rises with every change
//! of the entries. Each entry has a *key*, a string that the store never uses for another entry.
//!
//! These rules hold for every implementation:
//!
//! - All calls run on the keeper's thread.
//! - Every call except a watch ends by itself, within the configured timeouts.
//! - After a failure, the next call uses another member (server), if there is one.
//! - The caller may drop any future.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::snapshot::{Entry, Role, Snapshot, TokenBlock};
use crate::base::clock::{Moment, unix_time};
use crate::base::lease::DEFAULT_LEASE;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{Cursor, Freshness, Page, SessionAges, SessionProof, StepError};

/// The most entries that one transaction adds or removes. By default etcd allows 128 operations, including the reads.
pub(in crate::backend) const MAX_ENTRIES_PER_COMMIT: usize = 100;

/// The future of a call to the servers.
pub(crate) type SessionFuture<'a, T> = BoxFuture<'a, Result<T, StepError>>;

/// The members of one etcd cluster or ZooKeeper ensemble, or a PostgreSQL primary and its standbys.
pub(crate) trait Ensemble: fmt::Debug + Send + Sync + 'static {
    /// Connects to a member and opens a new session. The servers may give it a different timeout than the requested
    /// one, and the session's `proof` has the actual value.
    fn open(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>>;

    /// Like [`open`](Self::open), for a session that gets no heartbeats and watches nothing.
    fn open_unattended(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        self.open(timeout)
    }

    /// Connects to a member without opening a session. Returns `None` on ZooKeeper, where every connection has a
    /// session.
    fn without_session(&self) -> SessionFuture<'_, Option<Arc<dyn NameAccess>>> {
        Box::pin(async { Ok(None) })
    }

    /// The longest timeout of a session in which callers wait.
    ///
    /// A killed waiter blocks the queue until its session expires. So a waiter with a longer lease waits in a session
    /// with this timeout. When it gets the lock, its entry [moves](NameChange::moving) to the session of its lease.
    /// `None` if the store cannot move entries between sessions.
    fn max_waiting_timeout(&self) -> Option<Duration> {
        Some(DEFAULT_LEASE)
    }

    /// Ends the session of any keeper that has added this entry. Only a store that can move entries needs it.
    fn close_session_of<'a>(&'a self, _entry: &'a Entry) -> SessionFuture<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Closes the connections that do not end with a session. The engine calls it when the keeper closes.
    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// When a slow server last showed progress during a call that takes several round trips.
    ///
    /// The services count this as a reply, so that they do not take a slow server for a silent one.
    fn last_progress(&self) -> Option<Moment> {
        None
    }

    /// Counts the requests of all sessions, except heartbeats and [`Session::entries`].
    fn round_trips(&self) -> u64;
}

/// The calls that add nothing to the store: reading, watching, listing and removing.
///
/// They also work on a server that is out of space. The reads also work for a user without the right to write.
pub(crate) trait NameAccess: fmt::Debug + Send + Sync + 'static {
    /// Reads one name, for code that acts on the result, for example by changing the record or removing entries.
    ///
    /// The snapshot includes every write that the servers had confirmed to any client before the call. Its entries may
    /// lack their tokens, texts and sessions. On PostgreSQL it may include entries whose sessions have run out of time,
    /// because their rows stay until a keeper deletes them.
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot>;

    /// Reads one name in full detail, to describe its holders and waiters to a user.
    ///
    /// Unlike [`read`](Self::read), it reports the token, text and session of each entry that has them, which can cost
    /// more requests. It leaves out the entries of expired sessions.
    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot>;

    /// Reads several names at once, for code that only observes them, for example to find out which mutexes are free.
    ///
    /// The entries may lack the same details as with [`read`](Self::read), but those of expired sessions are left out.
    fn look<'a>(&'a self, names: &'a [Name], freshness: Freshness) -> SessionFuture<'a, Vec<Snapshot>>;

    /// Waits for any change under a name since the snapshot `seen`, which must come from [`look`](Self::look).
    ///
    /// The wait may also end without a change. It fails when the connection breaks or stops responding.
    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent>;

    /// Returns the next page of the names that start with `prefix`. It may include other names.
    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page>;

    /// Removes entries of any session. Returns how many of them existed.
    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize>;

    /// Reads how long ago each session was renewed, if the store says so.
    fn session_ages(&self) -> SessionFuture<'_, SessionAges> {
        Box::pin(async { Ok(SessionAges::default()) })
    }

    /// The wall clock by which this client expires records. The simulation replaces it.
    fn unix_time(&self) -> Duration {
        unix_time()
    }
}

/// One session: a lease on etcd, a session on ZooKeeper, or a row on PostgreSQL. Its entries are removed when it ends.
pub(crate) trait Session: NameAccess {
    /// The proof of how long this session is certain to last. Any call that finds the session ended must tell the proof
    /// so, with `mark_gone`.
    fn proof(&self) -> &Arc<SessionProof>;

    /// Whether this session has added the entry, judging by the entry's key.
    fn has_added(&self, entry: &Entry) -> bool;

    /// Notes that these entries have moved from this session to another one.
    ///
    /// A PostgreSQL failover can undo the move. The old entries are then back, and this session's heartbeats would keep
    /// them alive. With this note, the session recognises them and removes them.
    fn note_moved(&self, _entries: &[Entry]) {}

    /// Like [`note_moved`](Self::note_moved), for entries that this keeper will not remove any more.
    fn note_detached(&self, entries: &[Entry]) {
        self.note_moved(entries);
    }

    /// Whether the servers may have restarted the timeout of the [unattended](Ensemble::open_unattended) session that has
    /// added this entry, at any time until this call. A new leader of etcd does that.
    fn may_have_restarted<'a>(&'a self, _entry: &'a Entry) -> SessionFuture<'a, bool> {
        Box::pin(async { Ok(false) })
    }

    /// The text with which the first entry of a name keeps its [age](Entry::held_for) in a move, if it needs one.
    ///
    /// After a failure, the age starts again.
    fn age_as_text<'a>(&'a self, _name: &'a Name) -> BoxFuture<'a, Option<Arc<str>>> {
        Box::pin(async { None })
    }

    /// The fencing tokens of a grant at this revision of its name. They exceed all tokens of the name's earlier grants.
    fn tokens_at(&self, revision: u64) -> TokenBlock;

    /// Lists the entries of this session, each with its name. The list may be out of date, and may lack optional
    /// fields.
    fn entries(&self) -> SessionFuture<'_, Vec<(Name, Entry)>>;

    /// Returns a number that starts at 0, and rises whenever the servers may have been restored from a backup.
    ///
    /// A backup can bring back entries that this session has removed, and the heartbeats would keep them alive. So
    /// after each rise, the engine looks for such entries and removes them again (`restore.rs`). `None` if the store
    /// cannot detect a restore, and the engine then looks regularly.
    fn restores(&self) -> SessionFuture<'_, Option<u64>> {
        Box::pin(async { Ok(None) })
    }

    /// Sends a heartbeat, and extends the session's proof as far as the reply allows.
    fn heartbeat(&self) -> SessionFuture<'_, ()>;

    /// Starts the session's timeout anew, at once. Unlike a heartbeat, this need not extend the proof.
    fn touch(&self) -> SessionFuture<'_, ()> {
        self.heartbeat()
    }

    /// Runs one transaction: applies all changes or none, and then reads their names.
    ///
    /// If no change writes anything, the call only reads. The snapshots include every write that the servers had
    /// confirmed to any client before the call, unless a change sets `may_lag`.
    fn commit<'a>(&'a self, changes: &'a [NameChange]) -> SessionFuture<'a, Committed>;

    /// How many participants of a barrier one transaction may add. Each transaction also reads all earlier ones.
    fn max_new_participants(&self) -> usize {
        MAX_ENTRIES_PER_COMMIT
    }

    /// Commits one change, and returns the state of its name whether or not the change was applied.
    fn commit_one(&self, change: NameChange) -> SessionFuture<'_, Snapshot> {
        Box::pin(async move { Ok(self.commit(&[change]).await?.into_snapshot()) })
    }

    /// Makes sure that no failed or dropped [`commit`](Self::commit) of this session can take effect any more.
    ///
    /// A read after this call therefore shows for certain whether such a commit was applied.
    fn settle(&self) -> SessionFuture<'_, ()>;

    /// Stores the mark of a scheduled job: `start` is the scheduled time whose run has succeeded.
    ///
    /// The mark is an entry with [`Role::Mark`], whose `position` field holds `start`. Unlike other entries, it
    /// outlives the session, and lasts at least `ttl`.
    ///
    /// Only the highest mark of a name matters. So the store may replace a mark that is not higher, and may store
    /// nothing if the name has a higher one.
    fn add_mark<'a>(&'a self, name: &'a Name, start: i64, ttl: Duration) -> SessionFuture<'a, ()>;

    /// Whether a name has more entries than a [short queue](super::snapshot::SHORT_QUEUE).
    ///
    /// This only counts the entries, which is cheaper than reading them. A sweep uses it to skip names that are in use.
    fn is_crowded<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, bool>;

    /// How many names a listing would return at once, on a store that cannot list in pages (ZooKeeper). Otherwise 0.
    ///
    /// Such a listing is expensive if there are many names, so keepers then sweep less often.
    fn count_unpaged(&self) -> SessionFuture<'_, usize> {
        Box::pin(async { Ok(0) })
    }

    /// On ZooKeeper, deletes the empty parent nodes that Lockkeeper created for a name. Returns whether there were any.
    fn delete_empty_parents<'a>(&'a self, _name: &'a Name) -> SessionFuture<'a, bool> {
        Box::pin(async { Ok(false) })
    }

    /// Waits until one of the `entries` changes after the snapshot `seen`. Without entries, any change of the name
    /// counts.
    ///
    /// A waiter passes two entries: first the one ahead of it in the queue, and then its own. A holder passes only its
    /// own entries.
    ///
    /// The wait may also end without a change. It fails when the connection breaks or stops responding.
    fn watch(self: Arc<Self>, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent>;

    /// Ends the session on the servers, and marks its proof as gone.
    fn close(&self) -> SessionFuture<'_, ()>;
}

/// The part of a transaction that concerns one name: its conditions, its writes, and how the name is read afterwards.
///
/// If a condition fails, the store applies nothing of the transaction, but still returns the snapshots.
#[derive(Clone, Debug)]
pub(crate) struct NameChange {
    pub(crate) name: Name,
    /// An optional condition: nothing is stored under the name yet.
    ///
    /// A caller that will not wait sets it. Without the condition, a try on a busy lock adds an entry, and needs a
    /// second request to remove it. If the condition fails, the snapshot may have only some of the entries.
    ///
    /// This is only an optimisation, so a store may ignore the field. ZooKeeper does.
    pub(crate) if_empty: bool,
    /// Allows a read to miss the latest writes of other clients. It still includes everything that this session has
    /// seen.
    pub(crate) may_lag: bool,
    /// Requires that no crash or failover can undo what the read returns. On etcd and ZooKeeper, every read is like
    /// that.
    #[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "all reads are like that"))]
    pub(crate) must_be_durable: bool,
    /// Allows a shorter snapshot, with only the entries that matter to this owner id.
    ///
    /// The store may shorten it in two ways:
    ///
    /// - For a lock, which has no record, the snapshot may be an [excerpt](super::snapshot::excerpt): the owner id's
    ///   own entries, those directly ahead of them, and the first few of the queue.
    /// - For a semaphore, the store may [count](Snapshot::older_permits) the permits that are older than those of the
    ///   owner id, instead of listing them.
    pub(crate) excerpt_for: Option<Owner>,
    pub(crate) if_record: Option<ExpectedRecord>,
    pub(crate) add: Vec<NewEntry>,
    /// The entries to remove. It is also a condition that each of them still exists.
    pub(crate) remove: Vec<Entry>,
    /// Whether this is a move between sessions, in which each added entry replaces a removed one. The store may then
    /// keep the old key, and only assign it to the committing session.
    #[cfg_attr(not(feature = "etcd"), expect(dead_code, reason = "only etcd keeps the keys"))]
    pub(crate) is_move: bool,
    /// A change that sets this must also set `if_record`.
    pub(crate) record: Option<RecordWrite>,
}

impl NameChange {
    /// A change that writes nothing.
    pub(crate) fn of(name: &Name) -> Self {
        Self {
            name: name.clone(),
            if_empty: false,
            may_lag: false,
            must_be_durable: false,
            excerpt_for: None,
            if_record: None,
            add: Vec::new(),
            remove: Vec::new(),
            is_move: false,
            record: None,
        }
    }

    /// For each name, a change that only reads it.
    #[cfg(any(feature = "etcd", feature = "zookeeper", feature = "__simulation"))]
    pub(crate) fn reads(names: &[Name], freshness: Freshness) -> Vec<Self> {
        names
            .iter()
            .map(|name| Self {
                may_lag: freshness == Freshness::MayLag,
                ..Self::of(name)
            })
            .collect()
    }

    /// A change that writes nothing, and reads only what concerns the lock of `owner`.
    pub(in crate::backend) fn for_owner(name: &Name, owner: &Owner) -> Self {
        Self {
            excerpt_for: Some(owner.clone()),
            ..Self::of(name)
        }
    }

    /// A change that reads the same name as this one, but has none of its writes and conditions.
    #[cfg(feature = "postgres")]
    pub(in crate::backend) fn only_reading(&self) -> Self {
        Self {
            must_be_durable: self.must_be_durable,
            excerpt_for: self.excerpt_for.clone(),
            ..Self::of(&self.name)
        }
    }

    pub(in crate::backend) fn durable(self) -> Self {
        Self {
            must_be_durable: true,
            ..self
        }
    }

    /// A change that adds one entry.
    pub(in crate::backend) fn adding(name: &Name, entry: NewEntry) -> Self {
        Self {
            add: vec![entry],
            ..Self::of(name)
        }
    }

    /// A change that moves entries from another session to the session that commits it.
    ///
    /// The entries keep their positions in the queue. Whether they keep their keys depends on the store.
    ///
    /// A move does not change the first fencing token of an entry, although `NewEntry` has no field for it. etcd keeps
    /// the stored key, and only attaches it to the new session. PostgreSQL adds a new row, and sets its token to the
    /// position that is passed here, which is the old row's token too.
    pub(super) fn moving(name: &Name, owner: &Owner, entries: &[Entry], text: Option<&Arc<str>>) -> Self {
        let replacements = entries.iter().map(|entry| NewEntry {
            text: text.cloned(),
            position: Some(entry.position),
            ..NewEntry::new(&entry.owner, entry.role)
        });

        Self {
            add: replacements.collect(),
            remove: entries.to_vec(),
            is_move: true,
            // Without a durable read, this could happen:
            // 1. The move gives the entries new keys, but its reply is lost.
            // 2. The retry writes nothing, because the old entries are gone. It only reads.
            // 3. Its snapshot shows the new entries, so the caller starts its hold.
            // 4. A crash undoes the move, and the hold relies on entries that do not exist.
            must_be_durable: true,
            ..Self::for_owner(name, owner)
        }
    }

    /// A change with the condition that the record is still the same as in `snapshot`: the start of a compare-and-set.
    pub(super) fn based_on(snapshot: &Snapshot) -> Self {
        Self {
            if_record: Some(ExpectedRecord::at(
                snapshot.record.as_ref().map(|record| record.version),
            )),
            ..Self::of(&snapshot.name)
        }
    }
}

/// A condition on a name's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedRecord {
    Missing,
    Version(u64),
}

impl ExpectedRecord {
    pub(super) fn at(version: Option<u64>) -> Self {
        version.map_or(Self::Missing, Self::Version)
    }

    pub(crate) const fn version(self) -> Option<u64> {
        match self {
            Self::Missing => None,
            Self::Version(version) => Some(version),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum RecordWrite {
    Lasting(String),
    /// The record is deleted when this session ends, unless a later write has replaced it.
    Ephemeral(String),
    Delete,
}

impl RecordWrite {
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Lasting(text) | Self::Ephemeral(text) => Some(text),
            Self::Delete => None,
        }
    }
}

/// An entry to add.
///
/// It gets a new `Entry::key` even if the owner id had an entry before. So a delayed removal of that earlier entry
/// cannot remove this one.
#[derive(Clone, Debug)]
pub(crate) struct NewEntry {
    /// An owner id, or the id of a single permit.
    pub(crate) owner: Owner,
    pub(crate) role: Role,
    /// The text to store with the entry: a candidate's description of itself in an election, or a process record.
    pub(crate) text: Option<Arc<str>>,
    /// The position to take in the queue, such as that of the reader's entry which a writer replaces in an upgrade.
    /// `None` is the queue's end.
    pub(crate) position: Option<i64>,
}

impl NewEntry {
    pub(crate) fn new(owner: &Owner, role: Role) -> Self {
        Self {
            owner: owner.clone(),
            role,
            text: None,
            position: None,
        }
    }

    /// The mark of a job, which has no owner id.
    #[cfg(any(feature = "zookeeper", feature = "__simulation"))]
    pub(crate) fn mark(start: i64) -> Self {
        Self {
            position: Some(start),
            ..Self::new(&Owner::from_text(""), Role::Mark)
        }
    }
}

/// The reply to a transaction.
#[derive(Debug)]
pub(crate) struct Committed {
    /// False if a condition failed, so that nothing was written.
    pub(crate) is_applied: bool,
    /// One for each change, in their order.
    pub(crate) snapshots: Vec<Snapshot>,
}

impl Committed {
    /// The snapshot of a transaction with a single change.
    pub(super) fn into_snapshot(mut self) -> Snapshot {
        self.snapshots.remove(0)
    }
}

/// Why a watch ended.
#[derive(Debug)]
pub(crate) enum WatchEvent {
    /// The first entry in the list that was passed to [`Session::watch`] was removed, while the others still existed.
    ///
    /// For a waiter, this is the entry ahead of its own, so the waiter may have been granted the lock. For a holder, it
    /// is the holder's own entry, so the hold is lost.
    FirstRemoved {
        /// The name's revision at the removal, from which a waiter that gets the lock computes its fencing tokens.
        ///
        /// Only etcd reports it. On the other stores, the entry of a mutex gets its tokens when it is added.
        revision: Option<u64>,
        /// Whether the store knows that no entry is left ahead of the last watched one, which is the waiter's own.
        none_ahead: bool,
    },
    /// Anything else, so the name must be read again.
    Changed,
}
