//! A session on PostgreSQL: implements the trait `Session` on a row of the table `session`.
//!
//! In this file, a *commit* is a call of `Session::commit`, which changes some names and returns their snapshots.
//!
//! Heartbeats extend the row's expiry time. The client has three further jobs:
//!
//! - **Expiring other sessions.** An entry is *overdue* if its session has run out of time. A commit that finds such an
//!   entry expires that session, and removes the entry.
//! - **Stopping unanswered commits.** A commit without a reply could still run later. So each commit carries the
//!   session's *generation*, a counter. `settle` raises the counter, and the server then refuses the commits of older
//!   generations.
//! - **Making removals last.** A removal does not wait for the disk, so a crash or a failover can undo it. The entry is
//!   then called *restored*. The session remembers its removals until they are known to be durable, and removes a
//!   restored entry again.
//!
//! A *restore from a backup* is a different case. It can bring back entries whose removal was durable, and which the
//! session has therefore forgotten. To detect it, the session numbers its heartbeats, and its row stores the latest
//! number. If the row has a lower number than the server has already confirmed, the database has gone back in time. The
//! engine then lists the session's entries, and removes those that no caller owns.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::json;
use tokio_postgres::types::Type;

use super::calls::{CallKind, CallQueue};
use super::database::{ExpiryReason, PostgresDatabase, ROWS_PER_PAGE, successor};
use super::error::{SETTLED, session_gone};
use super::marks::MarkRow;
use super::procedure::ProcedureCall;
use super::removals::UnflushedRemovals;
use super::rows::{EntryNumbers, EntryRow, RowKey, SnapshotRow, escape, is_overdue, unescape};
use super::transaction::TransactRequest;
use crate::backend::session::snapshot::{Entry, Role, SHORT_QUEUE, Snapshot, TokenBlock};
use crate::backend::session::store::{Committed, NameAccess, NameChange, Session, SessionFuture, WatchEvent};
use crate::base::clock::{Clock, Moment};
use crate::base::lease::whole_milliseconds;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::random::HashSet;
use crate::engine::{Cursor, Freshness, Page, SessionAges, SessionProof, StepError};

/// How often one commit may remove overdue or restored entries and read again.
///
/// Once may not be enough, because the snapshot of a long queue lists only the few entries that matter to the caller.
/// Removing those can reveal further ones.
const MAX_CLEARINGS: usize = 8;

#[derive(Debug)]
pub(super) struct PostgresSession {
    database: Arc<PostgresDatabase>,
    clock: Arc<dyn Clock>,
    id: i64,
    proof: Arc<SessionProof>,
    /// The id of the session's next entry.
    next_entry: AtomicI64,
    /// The generation of new commits.
    generation: AtomicU64,
    /// The highest generation that the server has confirmed, so that it is known to refuse all lower ones.
    ///
    /// `raise_generation` holds the mutex during its request, so that concurrent callers wait for that one request.
    confirmed_generation: tokio::sync::Mutex<u64>,
    /// The entries that this session has removed, and that a crash could still bring back.
    removed: Mutex<UnflushedRemovals>,
    /// The heartbeats have their own queue, so that they never wait behind other calls.
    heartbeats: CallQueue,
    /// The number of the last heartbeat that was sent.
    sent_heartbeat: AtomicU64,
    /// The number of the last heartbeat that the server has confirmed. Each later heartbeat sends it along, and the
    /// server compares it with the number in the session's row to detect a restore from a backup.
    confirmed_heartbeat: AtomicU64,
    /// The number of the last heartbeat that has revealed a restore from a backup, or 0 if none has. `restores` reports
    /// it to the engine, which only checks whether it has risen.
    restored_at: AtomicU64,
}

impl PostgresSession {
    pub(super) async fn open(
        database: Arc<PostgresDatabase>,
        clock: Arc<dyn Clock>,
        id: i64,
        timeout: Duration,
    ) -> Result<Self, StepError> {
        let sent = Moment::of(&*clock);
        let request = json!({ "ms": whole_milliseconds(timeout) });

        // The replies to `open` and to each heartbeat list some other sessions that have run out of time. That is how
        // sessions get expired even if no caller meets their entries.
        let expired: Vec<_> = database.flushed.step(Some(id), "open", request).await?;
        database.expire_from(&expired);

        Ok(Self {
            heartbeats: CallQueue::new(&database.pool, CallKind::Heartbeat(timeout)),
            database,
            clock,
            id,
            proof: Arc::new(SessionProof::new(timeout, sent)),
            next_entry: AtomicI64::new(1),
            generation: AtomicU64::new(0),
            confirmed_generation: tokio::sync::Mutex::default(),
            removed: Mutex::default(),
            sent_heartbeat: AtomicU64::new(0),
            confirmed_heartbeat: AtomicU64::new(0),
            restored_at: AtomicU64::new(0),
        })
    }

    /// Runs a call, and marks the session as gone if the call finds that it is.
    fn checked<'a, T>(&'a self, call: impl Future<Output = Result<T, StepError>> + Send + 'a) -> SessionFuture<'a, T> {
        Box::pin(async move {
            let result = call.await;
            if result.as_ref().is_err_and(|error| *error == session_gone()) {
                self.proof.mark_gone();
            }
            result
        })
    }

    /// Commits the changes, and then removes any overdue or restored entries in the snapshots.
    ///
    /// If it has removed any, it reads again, or retries a commit whose condition had failed. So the entry of a crashed
    /// holder does not make a name look busy after its session's timeout.
    async fn commit_and_clear(&self, changes: &[NameChange]) -> Result<Committed, StepError> {
        let mut committed = self.send(changes).await?;

        // Whether no crash can undo the state that the snapshots show. That is so after a commit that adds entries,
        // because it reads the snapshots and then flushes.
        let mut is_flushed = changes.iter().any(|change| !change.add.is_empty());
        let reads = || changes.iter().map(NameChange::only_reading);
        for _ in 0..MAX_CLEARINGS {
            // Stop if there was nothing to remove, or if the removal has failed. After such a failure the snapshots can
            // still be returned: they show a busy name, and an overdue entry does block its name until it is deleted.
            if self.clear(&committed.snapshots).await != Ok(true) {
                break;
            } else if !committed.is_applied {
                committed = self.send(changes).await?;
            } else if let Ok(later) = self.send(&reads().collect::<Vec<_>>()).await {
                committed.snapshots = later.snapshots;
                is_flushed = false;
            } else {
                break;
            }
        }

        // If an unflushed snapshot grants a write lock, read again with a flush. A writer's fencing token is the
        // revision in the snapshot that shows its grant. Without the flush:
        //
        // 1. A removal raises the revision, but is not on the disk yet.
        // 2. Writer A sees its grant, and takes that revision as its token.
        // 3. A crash undoes the removal, and the revision falls.
        // 4. A later writer B could get a lower token than A.
        let mut found = changes.iter().zip(&committed.snapshots);
        if committed.is_applied && !is_flushed && found.any(|(change, snapshot)| grants_writer(change, snapshot)) {
            let durable_reads: Vec<_> = reads().map(NameChange::durable).collect();
            let flushed = self.send(&durable_reads).await;
            committed.snapshots = flushed.map_err(|error| StepError::possible(error.cause))?.snapshots;
        }
        Ok(committed)
    }

    /// Sends the changes as one transaction.
    async fn send(&self, changes: &[NameChange]) -> Result<Committed, StepError> {
        let reply = loop {
            let next_id = || self.next_entry.fetch_add(1, Ordering::Relaxed);
            let mut request = TransactRequest::of(self.id, changes, next_id);
            let generation = self.generation.load(Ordering::Relaxed);
            request.generation = (!request.is_read()).then_some(generation);
            match (self.checked(self.database.queue_for(&request).transact(request))).await {
                // Another task of this session has called `settle` to stop a commit of its own, and that has hit this
                // request too. The request has changed nothing, so send it again in the new generation.
                Err(error) if error == SETTLED && generation < self.generation.load(Ordering::Relaxed) => {}
                reply => break reply?,
            }
        };

        if reply.is_applied {
            for change in changes {
                self.note_removal(&change.remove);
                if change.record.is_some() {
                    self.database.watches.after_own_change(&escape(change.name.as_str()));
                }
            }
        }

        let snapshots = reply.snapshots.into_iter().zip(changes);
        Ok(Committed {
            is_applied: reply.is_applied,
            snapshots: snapshots.map(|(row, change)| row.into_snapshot(&change.name)).collect(),
        })
    }

    /// Removes the restored and the overdue entries in the snapshots. Returns whether there were any.
    async fn clear(&self, snapshots: &[Snapshot]) -> Result<bool, StepError> {
        let mut dead_by_session = BTreeMap::<_, Vec<_>>::new();
        for entry in snapshots.iter().flat_map(|snapshot| &snapshot.entries) {
            if is_overdue(entry) || self.is_restored(entry) {
                dead_by_session
                    .entry(RowKey::numbers_of(entry).session)
                    .or_default()
                    .push(entry.clone());
            }
        }

        for (&session, entries) in &dead_by_session {
            if session == self.id {
                self.remove(entries).await?;
            } else if self.database.expire(session).wait().await.clone()? {
                // `expire` has durably marked the other session as expired, so its entries may go. It also deletes all
                // rows of that session in the background, but that can take long. So remove these entries right away.
                self.database.remove_for(Some(session), entries).await?;
            }
        }
        Ok(!dead_by_session.is_empty())
    }

    /// Whether this session has removed the entry before, so that a crash or a failover must have brought it back.
    fn is_restored(&self, entry: &Entry) -> bool {
        let EntryNumbers { session, id } = RowKey::numbers_of(entry);
        session == self.id && lock(&self.removed).contains(id)
    }

    /// Remembers the removal of own entries, and tells the local watches of their names.
    fn note_removal(&self, entries: &[Entry]) {
        for key in entries.iter().map(RowKey::of) {
            self.database.watches.after_own_change(&key.name);
            if key.session == self.id {
                lock(&self.removed).insert(key);
            }
        }
    }

    /// Checks the remembered removals with a flushed read. It forgets the entries that are gone, and removes the others
    /// again.
    async fn confirm_removals(&self) -> Result<(), StepError> {
        let removals = lock(&self.removed).to_vec();
        if !removals.is_empty() {
            // Send a heartbeat before forgetting the removals, so that a backup which still has the entries has an
            // outdated heartbeat number. Without it:
            //
            // 1. A backup is taken after heartbeat 7.
            // 2. The session removes an entry, and forgets that removal below.
            // 3. The backup is restored, and brings the entry back. Its row has the number 7, which is still the
            //    latest, so the session does not notice the restore.
            self.heartbeat().await?;
        }

        for page in removals.chunks(ROWS_PER_PAGE) {
            let keys: Vec<_> = page.iter().map(|removal| &removal.key).collect();
            let request = json!({ "entries": keys });

            // The reply has the indices of the entries that are gone, counted from 1.
            let missing: HashSet<usize> = self.database.flushed.step(Some(self.id), "missing", request).await?;

            let mut restored = Vec::new();
            for (removal, number) in page.iter().zip(1..) {
                if missing.contains(&number) {
                    lock(&self.removed).confirm(removal);
                } else {
                    restored.push(removal.key.clone());
                }
            }
            self.database.remove_keys(Some(self.id), &restored).await?;
        }
        Ok(())
    }

    /// Lists all entries of this session, each with its name.
    async fn list_entries(&self) -> Result<Vec<(Name, Entry)>, StepError> {
        let mut entries = Vec::new();
        let mut after = RowKey::default();
        loop {
            let request = json!({ "owner": after.owner, "id": after.id, "limit": ROWS_PER_PAGE });
            let rows: Vec<(String, EntryRow)> = self.database.scans.step(Some(self.id), "entries", request).await?;
            let last = rows.get(ROWS_PER_PAGE - 1).map(|(_, row)| RowKey {
                owner: row.owner.clone(),
                id: row.id,
                ..RowKey::default()
            });
            for (name, row) in rows {
                entries.extend(Name::new(&unescape(&name)).map(|plain| (plain, row.into_entry(&name))));
            }

            let Some(last) = last else { break };
            after = last;
        }
        Ok(entries)
    }

    /// Makes the server refuse all commits that were sent so far. Concurrent callers share one request.
    async fn raise_generation(&self) -> Result<(), StepError> {
        let latest_in_use = self.generation.load(Ordering::Relaxed);
        let mut confirmed_generation = self.confirmed_generation.lock().await;

        // Another caller may have raised the generation while this one waited for the lock.
        if *confirmed_generation <= latest_in_use {
            let generation = self.generation.fetch_add(1, Ordering::Relaxed) + 1;
            let request = json!({ "generation": generation });
            self.database
                .flushed
                .step::<()>(Some(self.id), "settle", request)
                .await?;
            *confirmed_generation = generation;
        }
        Ok(())
    }
}

/// Whether the snapshot shows that the caller of the change holds the write lock.
///
/// The change does not name its caller directly. That is the owner id for which it reads the queue (`excerpt_for`), or
/// for which it adds an entry.
fn grants_writer(change: &NameChange, snapshot: &Snapshot) -> bool {
    let owners = change
        .excerpt_for
        .iter()
        .chain(change.add.iter().map(|entry| &entry.owner));
    let mut entries = owners.filter_map(|owner| snapshot.entry_of(owner));
    entries.any(|entry| entry.role == Role::Writer && snapshot.holder_test()(entry))
}

impl NameAccess for PostgresSession {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.commit_one(NameChange::of(name))
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.database.inspect(name)
    }

    fn look<'a>(&'a self, names: &'a [Name], freshness: Freshness) -> SessionFuture<'a, Vec<Snapshot>> {
        self.database.look(names, freshness)
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        self.watch(seen, Vec::new())
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        self.database.list(prefix, cursor)
    }

    fn session_ages(&self) -> SessionFuture<'_, SessionAges> {
        self.database.session_ages()
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        self.checked(async move {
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
        // A restored entry does not count, or the lock could get two holders:
        //
        // 1. A's entry is removed, and B gets the lock.
        // 2. A failover brings back A's entry at its old position, ahead of B's.
        // 3. A takes that entry for its own, and holds the lock beside B.
        RowKey::numbers_of(entry).session == self.id && !self.is_restored(entry)
    }

    fn note_moved(&self, entries: &[Entry]) {
        self.note_removal(entries);
    }

    /// A move adds a new row, and the procedures cannot give that the old one's times.
    fn age_as_text<'a>(&'a self, name: &'a Name) -> BoxFuture<'a, Option<Arc<str>>> {
        // Only a read without a session reports the age. With `owners`, it leaves out most of a long queue.
        let statement = |schema: &str| {
            format!(
                "SELECT ({schema}.snapshots($2::pg_catalog.jsonb, NULL))[1]::pg_catalog.text FROM {schema}.enter($1)"
            )
        };
        let reads = json!([{ "name": escape(name.as_str()), "owners": [] }]);
        let read = ProcedureCall::of_statement(statement).with(reads.to_string(), Type::TEXT);
        Box::pin(async move {
            let found: SnapshotRow = self.database.quick.run_alone(read).await.ok()?;
            let holder = found.entries.iter().min_by_key(|entry| entry.position)?;
            holder.age_as_text().map(Arc::from)
        })
    }

    fn tokens_at(&self, revision: u64) -> TokenBlock {
        // The token is the revision itself. The name's next grant may come at a revision that is only 1 higher, so
        // there is no room for a block of several tokens.
        TokenBlock {
            first: revision,
            size: 1,
        }
    }

    fn entries(&self) -> SessionFuture<'_, Vec<(Name, Entry)>> {
        self.checked(self.list_entries())
    }

    /// Returns a number that rises with each restore from a backup. Before that, it removes the entries that a crash or
    /// a failover has brought back.
    ///
    /// A crash does not raise the number, because a rise is costly: the engine then lists all entries of the session,
    /// and the server must walk the session's deleted rows too. `confirm_removals` checks only recent removals.
    fn restores(&self) -> SessionFuture<'_, Option<u64>> {
        self.checked(async {
            self.confirm_removals().await?;
            Ok(Some(self.restored_at.load(Ordering::Relaxed)))
        })
    }

    fn heartbeat(&self) -> SessionFuture<'_, ()> {
        self.checked(async {
            let sent = Moment::of(&*self.clock);
            let number = self.sent_heartbeat.fetch_add(1, Ordering::Relaxed) + 1;
            let request = json!({ "number": number, "confirmed": self.confirmed_heartbeat.load(Ordering::Relaxed) });
            let (restored_at, expired): (_, Vec<_>) = self.heartbeats.step(Some(self.id), "heartbeat", request).await?;

            self.confirmed_heartbeat.fetch_max(number, Ordering::Relaxed);
            self.restored_at.fetch_max(restored_at, Ordering::Relaxed);
            self.database.expire_from(&expired);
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

    fn add_mark<'a>(&'a self, name: &'a Name, start: i64, ttl: Duration) -> SessionFuture<'a, ()> {
        self.database.marks.add_mark(MarkRow::new(name, start, ttl)).boxed()
    }

    fn is_crowded<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, bool> {
        Box::pin(async move {
            // Count the name's rows by listing the range of names that contains only this one. The listing has the name
            // once for each row, and stops after one more than `SHORT_QUEUE`.
            let name = escape(name.as_str());
            let end = successor(&name);
            let rows = self.database.names(Some(self.id), &name, &end, SHORT_QUEUE + 1).await?;
            Ok(rows.len() > SHORT_QUEUE)
        })
    }

    fn max_new_participants(&self) -> usize {
        1_000
    }

    fn watch(self: Arc<Self>, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        self.database.watch(seen, entries)
    }

    fn close(&self) -> SessionFuture<'_, ()> {
        Box::pin(async {
            // The server frees the session's locks before it replies, so no guard may rely on them from now on.
            self.proof.mark_gone();
            close_session(&self.database, self.id).await
        })
    }
}

pub(super) async fn close_session(database: &PostgresDatabase, id: i64) -> Result<(), StepError> {
    match database.mark_as_expired(id, ExpiryReason::Closing).await {
        Ok(_) => database.purge(id).await,
        Err(error) if error == session_gone() => Ok(()),
        Err(error) => Err(error),
    }
}
