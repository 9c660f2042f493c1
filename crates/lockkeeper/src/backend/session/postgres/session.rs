//! A session, and the changes that a keeper makes in it.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::calls::random_id;
use super::database::{PostgresDatabase, ROWS_PER_PAGE, successor};
use super::error::{SETTLED, session_gone};
use super::listen::keep_listening;
use super::rows::{EntryRow, RowKey, escape, is_overdue, unescape};
use super::transaction::TransactRequest;
use super::watch::PolledWatches;
use crate::backend::session::snapshot::{Entry, Role, SHORT_QUEUE, Snapshot, TokenBlock};
use crate::backend::session::store::{Committed, NameAccess, NameChange, Session, SessionFuture, WatchEvent};
use crate::base::clock::{Clock, Moment};
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::base::{lock, task};
use crate::engine::{Cursor, Page, SessionProof, StepError};

/// How often one commit removes dead entries and looks again. The excerpt of a long queue shows only some of them.
const MAX_CLEARINGS: usize = 8;

/// The pause before the next try, if a session is overdue and could not be expired.
const MIN_WATCH: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct PostgresSession {
    database: Arc<PostgresDatabase>,
    clock: Arc<dyn Clock>,
    id: i64,
    proof: Arc<SessionProof>,
    next_entry: AtomicI64,
    /// The generation of new commits.
    generation: AtomicU64,
    /// The server refuses the generations below this one. Locked while it is raised.
    settled: tokio::sync::Mutex<u64>,
    /// The entries whose removal may not be flushed. A crash of the server can restore them.
    removed: Mutex<HashSet<i64>>,
    watches: Arc<PolledWatches>,
    /// Dropping it ends the polling and the listening.
    _tasks: oneshot::Sender<()>,
}

impl PostgresSession {
    pub(super) async fn open(database: Arc<PostgresDatabase>, clock: Arc<dyn Clock>) -> Result<Self, StepError> {
        let (id, timeout, sent) = (
            random_id(),
            database.search.config.session.session_timeout,
            Moment::of(&*clock),
        );
        let request = json!({ "session": id, "ms": whole_milliseconds(timeout) });
        // The heartbeats have their connection before anything depends on them, in case the server runs out.
        let expired: Vec<_> = database.heartbeats.step("open", request).await?;
        expired.into_iter().for_each(|session| drop(database.expire(session)));
        let (watches, (tasks, dropped)) = (Arc::new(PolledWatches::new(id)), oneshot::channel());
        let polling = Arc::clone(&watches).keep_polling(Arc::clone(&database));
        let listening = keep_listening(Arc::clone(&database), Arc::clone(&watches), id);
        task::spawn(&Handle::current(), async move {
            tokio::select! { () = polling => {}, () = listening => {}, _ = dropped => {} }
        });
        Ok(Self {
            database,
            clock,
            id,
            proof: Arc::new(SessionProof::new(timeout, sent)),
            next_entry: AtomicI64::new(1),
            generation: AtomicU64::new(0),
            settled: tokio::sync::Mutex::default(),
            removed: Mutex::default(),
            watches,
            _tasks: tasks,
        })
    }

    /// Runs a call, and marks the session as gone if the call finds that it is.
    fn checked<'a, T>(&'a self, call: impl Future<Output = Result<T, StepError>> + Send + 'a) -> SessionFuture<'a, T> {
        let check = |error: &StepError| {
            if *error == session_gone() {
                self.proof.mark_gone();
            }
        };
        call.inspect_err(check).boxed()
    }

    /// Commits, and then removes the dead entries that it has found. So a dead holder never makes a name look busy.
    async fn commit_and_clear(&self, changes: &[NameChange]) -> Result<Committed, StepError> {
        let mut committed = self.send(changes).await?;
        let mut is_flushed = changes.iter().any(|change| !change.add.is_empty());
        let reads = |must_be_durable| Vec::from_iter(changes.iter().map(|change| change.only_reading(must_be_durable)));
        for _ in 0..MAX_CLEARINGS {
            // After a failure the first reply is still true, because an entry counts until it is deleted.
            if self.clear(&committed.snapshots).await != Ok(true) {
                break;
            } else if !committed.is_applied {
                committed = self.send(changes).await?;
            } else if let Ok(later) = self.send(&reads(false)).await {
                (committed.snapshots, is_flushed) = (later.snapshots, false);
            } else {
                break;
            }
        }
        // A writer's token is the revision, which a crash must not take back.
        let mut found = changes.iter().zip(&committed.snapshots);
        if committed.is_applied && !is_flushed && found.any(|(change, snapshot)| grants_writer(change, snapshot)) {
            let flushed = self.send(&reads(true)).await;
            committed.snapshots = flushed.map_err(|error| StepError::possible(error.cause))?.snapshots;
        }
        Ok(committed)
    }

    async fn send(&self, changes: &[NameChange]) -> Result<Committed, StepError> {
        let reply = loop {
            let next_id = || self.next_entry.fetch_add(1, Ordering::Relaxed);
            let mut request = TransactRequest::of(Some(self.id), changes, next_id);
            let generation = self.generation.load(Ordering::Relaxed);
            request.generation = (!request.is_read()).then_some(generation);
            match (self.checked(self.database.queue(request.may_flush()).transact(request))).await {
                // The failure of another caller has ended the generation.
                Err(error) if error == SETTLED && generation < self.generation.load(Ordering::Relaxed) => {}
                reply => break reply?,
            }
        };
        for change in changes.iter().filter(|_| reply.is_applied) {
            self.note_removal(&change.remove);
            if change.record.is_some() {
                self.watches.after_own_change(&escape(change.name.as_str()));
            }
        }
        let snapshots = reply.snapshots.into_iter().zip(changes);
        Ok(Committed {
            is_applied: reply.is_applied,
            snapshots: snapshots.map(|(row, change)| row.into_snapshot(&change.name)).collect(),
        })
    }

    /// Removes restored entries, and those of expired sessions. Returns whether the snapshots had any.
    async fn clear(&self, snapshots: &[Snapshot]) -> Result<bool, StepError> {
        let mut dead = BTreeMap::<_, Vec<_>>::new();
        for entry in snapshots.iter().flat_map(|snapshot| &snapshot.entries) {
            if is_overdue(entry) || self.is_restored(entry) {
                dead.entry(RowKey::numbers_of(entry).0).or_default().push(entry.clone());
            }
        }
        for (&session, entries) in &dead {
            if session == self.id || self.database.expire(session).wait().await.clone()? {
                self.database.remove_for(Some(session), entries).await?;
            }
        }
        Ok(!dead.is_empty())
    }

    fn is_restored(&self, entry: &Entry) -> bool {
        let (session, id) = RowKey::numbers_of(entry);
        session == self.id && lock(&self.removed).contains(&id)
    }

    fn note_removal(&self, entries: &[Entry]) {
        for key in entries.iter().map(RowKey::of) {
            self.watches.after_own_change(&key.name);
            lock(&self.removed).extend((key.session == self.id).then_some(key.id));
        }
    }

    /// Lists the entries, and removes the restored ones. It forgets a removal once a flushed listing lacks the entry.
    async fn list_entries(&self) -> Result<Vec<(Name, Entry)>, StepError> {
        let (mut absent, mut entries, mut after) = (lock(&self.removed).clone(), Vec::new(), (String::new(), 0));
        let must_flush = !absent.is_empty();
        loop {
            let request = json!({
                "session": self.id, "owner": after.0, "id": after.1, "limit": ROWS_PER_PAGE, "must_flush": must_flush,
            });
            let rows: Vec<(String, EntryRow)> = self.database.queue(must_flush).step("entries", request).await?;
            let last = rows.get(ROWS_PER_PAGE - 1).map(|(_, row)| (row.owner.clone(), row.id));
            for (name, row) in rows {
                absent.remove(&row.id);
                entries.extend(Name::new(&unescape(&name)).map(|plain| (plain, row.into_entry(&name))));
            }
            let Some(last) = last else { break };
            after = last;
        }
        let restored = entries.extract_if(.., |(_, entry)| self.is_restored(entry));
        let restored: Vec<_> = restored.map(|(_, entry)| entry).collect();
        lock(&self.removed).retain(|id| !absent.contains(id));
        self.remove(&restored).await?;
        Ok(entries)
    }

    /// Callers that wait for the same request share it.
    async fn raise_generation(&self) -> Result<(), StepError> {
        let latest_in_use = self.generation.load(Ordering::Relaxed);
        let mut settled = self.settled.lock().await;
        if *settled <= latest_in_use {
            let generation = self.generation.fetch_add(1, Ordering::Relaxed) + 1;
            let request = json!({ "session": self.id, "generation": generation });
            self.database.flushed.step::<()>("settle", request).await?;
            *settled = generation;
        }
        Ok(())
    }
}

/// Whether the snapshot shows that the caller of the change holds the write lock.
fn grants_writer(change: &NameChange, snapshot: &Snapshot) -> bool {
    let owners = change
        .excerpt_for
        .iter()
        .chain(change.add.iter().map(|entry| &entry.owner));
    let mut entries = owners.filter_map(|owner| snapshot.entry_of(owner));
    entries.any(|entry| entry.role == Role::Writer && snapshot.is_holder(entry))
}

impl NameAccess for PostgresSession {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.commit_one(NameChange::of(name))
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.database.inspect(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        self.database.list(prefix, cursor)
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        Box::pin(async move {
            let removed = self.database.remove_for(Some(self.id), entries).await?;
            self.note_removal(entries);
            Ok(removed)
        })
    }
}

impl Session for PostgresSession {
    fn proof(&self) -> &Arc<SessionProof> {
        &self.proof
    }

    fn has_added(&self, entry: &Entry) -> bool {
        // A restored entry may be ahead of the holder, so its owner must not take it back.
        RowKey::numbers_of(entry).0 == self.id && !self.is_restored(entry)
    }

    fn tokens_at(&self, revision: u64) -> TokenBlock {
        TokenBlock {
            first: revision,
            size: 1,
        }
    }

    fn entries(&self) -> SessionFuture<'_, Vec<(Name, Entry)>> {
        self.checked(self.list_entries())
    }

    fn heartbeat(&self) -> SessionFuture<'_, ()> {
        self.checked(async {
            let (sent, request) = (Moment::of(&*self.clock), json!({ "session": self.id }));
            let expired: Vec<_> = self.database.heartbeats.step("heartbeat", request).await?;
            for session in expired {
                self.database.expire(session);
            }
            self.proof.confirm(sent);
            Ok(())
        })
    }

    fn commit<'a>(&'a self, changes: &'a [NameChange]) -> SessionFuture<'a, Committed> {
        self.commit_and_clear(changes).boxed()
    }

    fn settle(&self) -> SessionFuture<'_, ()> {
        self.checked(self.raise_generation())
    }

    fn add_cooldown<'a>(&'a self, entry: &'a Entry, length: Duration) -> SessionFuture<'a, bool> {
        let RowKey {
            session,
            id,
            owner,
            name,
        } = RowKey::of(entry);
        let request =
            json!({ "session": session, "id": id, "owner": owner, "name": name, "ms": whole_milliseconds(length) });
        self.checked(self.database.flushed.step("cool_down", request))
    }

    fn is_crowded<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, bool> {
        Box::pin(async move {
            let name = escape(name.as_str());
            Ok(self
                .database
                .names(&name, &successor(&name), SHORT_QUEUE + 1)
                .await?
                .len()
                > SHORT_QUEUE)
        })
    }

    fn watch(self: Arc<Self>, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        // No server ends a session by itself. So the watch ends when one that it waits for may have run out of time.
        let awaited = if entries.is_empty() { &seen.entries } else { &entries };
        let in_sessions = awaited.iter().filter(|entry| entry.role != Role::Cooldown);
        let time_left = in_sessions.filter_map(|entry| entry.time_left).min();
        let limit = time_left.map_or(Duration::MAX, |left| left.max(MIN_WATCH));
        let watch = Arc::clone(&self.watches).watch(escape(seen.name.as_str()), seen.revision, entries);
        Box::pin(async move {
            // The session polls only for as long as it lives.
            let _session = self;
            timeout(limit, watch).await.unwrap_or(Ok(WatchEvent::Changed))
        })
    }

    fn close(&self) -> SessionFuture<'_, ()> {
        Box::pin(async {
            self.database.mark(self.id, true).await?;
            self.database.purge(self.id).await
        })
    }
}
