//! The connections that all sessions of a keeper share, and the calls that need no session.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::{ok, try_join_all};
use futures_util::{FutureExt, TryFutureExt};
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::{SetOnce, oneshot};
use tokio::time::{self, Instant, sleep};

use super::calls::{CallKind, CallQueue};
use super::config::PostgresConfig;
use super::copy::{TableCopy, is_pgpool_refusal};
use super::error::MUST_COPY;
use super::listen::keep_listening;
use super::pool::{ConnectionPool, random_id};
use super::primary::PrimarySearch;
use super::rows::{RowKey, escape, is_overdue, unescape};
use super::transaction::TransactRequest;
use super::watch::{PolledWatches, watch_timeout};
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::{MAX_ENTRIES_PER_COMMIT, NameAccess, NameChange, SessionFuture, WatchEvent};
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::base::{lock, task};
use crate::engine::{Cursor, Page, StepError};

pub(super) const ROWS_PER_PAGE: usize = 1_000;

/// How often a role that copies the tables looks for a change, and how long a scan may use one copy.
const COPY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct PostgresDatabase {
    pub(super) pool: Arc<ConnectionPool>,
    pub(super) flushed: CallQueue,
    /// Releases, polls and the reads of single names.
    pub(super) quick: CallQueue,
    /// The calls that read a range of rows. They take seconds while an old snapshot keeps dead rows, as during a dump.
    pub(super) scans: CallQueue,
    pub(super) watches: Arc<PolledWatches>,
    /// Set by the first watch. Dropping it ends the polling and the listening.
    watch_tasks: OnceLock<oneshot::Sender<()>>,
    pub(super) next_session: AtomicI64,
    /// The sessions that a task is expiring, each with whether it was marked.
    expiring: Mutex<HashMap<i64, Arc<SessionMark>>>,
    is_reached: AtomicBool,
    /// Whether the last read without a session had to copy the tables.
    is_copying: AtomicBool,
    /// The copy for a listing of several pages, and when it was made. A copy for each name would take quadratic time.
    listed: Mutex<Option<(Arc<TableCopy>, Instant)>>,
}

type SessionMark = SetOnce<Result<bool, StepError>>;

impl PostgresDatabase {
    pub(super) fn new(config: PostgresConfig) -> Self {
        let pool = Arc::new(ConnectionPool::new(PrimarySearch::new(config)));
        // The upper half of an id is the keeper's channel, so the lower half leaves room to count.
        let first_session = random_id() >> 1 & !(1 << 31);
        Self {
            flushed: CallQueue::new(&pool, CallKind::Flushed),
            quick: CallQueue::new(&pool, CallKind::Unflushed),
            scans: CallQueue::new(&pool, CallKind::Unflushed),
            watches: Arc::new(PolledWatches::new(first_session >> 32)),
            watch_tasks: OnceLock::new(),
            next_session: AtomicI64::new(first_session + 1),
            expiring: Mutex::default(),
            is_reached: AtomicBool::new(false),
            is_copying: AtomicBool::new(false),
            listed: Mutex::default(),
            pool,
        }
    }

    /// Makes sure that this role has once read the tables, or found that there are none.
    pub(super) async fn reach(&self) -> Result<(), StepError> {
        if !self.is_reached.load(Ordering::Relaxed) {
            match self.names(None, "", "", 0).await {
                // A role that cannot look through Pgpool-II may still lock.
                Err(error) if !is_pgpool_refusal(&error) => return Err(error),
                _ => self.is_reached.store(true, Ordering::Relaxed),
            }
        }
        Ok(())
    }

    pub(super) const fn queue(&self, may_flush: bool) -> &CallQueue {
        if may_flush { &self.flushed } else { &self.quick }
    }

    /// Removes entries for `session`, or for none. Returns how many of them existed.
    pub(super) async fn remove_for(&self, session: Option<i64>, entries: &[Entry]) -> Result<usize, StepError> {
        self.remove_keys(session, &Vec::from_iter(entries.iter().map(RowKey::of)))
            .await
    }

    pub(super) async fn remove_keys(&self, session: Option<i64>, keys: &[RowKey]) -> Result<usize, StepError> {
        let mut count = 0;
        for (index, chunk) in keys.chunks(MAX_ENTRIES_PER_COMMIT).enumerate() {
            let request = TransactRequest::removing(session, chunk);
            match self.queue(request.may_flush()).transact(request).await {
                Ok(reply) => count += reply.removed,
                Err(error) if index > 0 => return Err(StepError::possible(error.cause)),
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    }

    /// Marks a session as expired if its time has passed, or if it `is_closing`. Returns whether its entries may be deleted.
    ///
    /// Without this flush, a primary that is cut off would free the locks of a holder that lives on at its successor.
    /// Only the client learns whether the flush was confirmed, so deleting takes another call.
    pub(super) async fn mark(&self, session: i64, is_closing: bool) -> Result<bool, StepError> {
        self.flushed
            .step(Some(session), "expire", json!({ "is_closing": is_closing }))
            .await
    }

    /// Deletes all that belongs to a marked session. Other calls get their turn after each 100 entries.
    pub(super) async fn purge(&self, session: i64) -> Result<(), StepError> {
        while !self.scans.step::<bool>(Some(session), "purge", json!({})).await? {}
        Ok(())
    }

    /// Marks and purges another keeper's session in the background. Concurrent callers share that.
    pub(super) fn expire(self: &Arc<Self>, session: i64) -> Arc<SessionMark> {
        let start = || {
            let this = Arc::clone(self);
            let mark = Arc::<SessionMark>::default();
            let result = Arc::clone(&mark);
            task::spawn(&Handle::current(), async move {
                let marked = this.mark(session, false).await;
                drop(result.set(marked.clone()));
                let purged = if marked == Ok(true) {
                    this.purge(session).await
                } else {
                    marked.map(drop)
                };
                if let Err(error) = purged {
                    tracing::debug!(?error, "cannot remove an expired session");
                }
                lock(&this.expiring).remove(&session);
            });
            mark
        };
        Arc::clone(lock(&self.expiring).entry(session).or_insert_with(start))
    }

    /// Returns up to `limit` escaped names in `from..to` in order. For a session, each appears once for each of its rows.
    pub(super) async fn names(
        &self,
        session: Option<i64>,
        from: &str,
        to: &str,
        limit: usize,
    ) -> Result<Vec<String>, StepError> {
        match self
            .scans
            .step(session, "list", json!({ "from": from, "to": to, "limit": limit }))
            .await
        {
            Err(error) if error == MUST_COPY => {
                let copy = self.scans.copy().await?;
                let names = copy.range(from.to_owned()..).map(|(name, _)| name.clone());
                let names = Vec::from_iter(names.take_while(|name| **name < *to).take(limit));
                *lock(&self.listed) = (names.len() == ROWS_PER_PAGE).then(|| (copy, Instant::now()));
                Ok(names)
            }
            names => names.map_err(|error| StepError::none(error.cause)),
        }
    }

    /// The name in the copy of a running scan. It never answers for a name without live entries, which may be held by now.
    fn recently_listed(&self, name: &Name) -> Option<Snapshot> {
        let mut listed = lock(&self.listed);
        listed.take_if(|(_, made)| made.elapsed() > COPY_INTERVAL);
        let snapshot = listed
            .as_ref()?
            .0
            .get(&escape(name.as_str()))?
            .clone()
            .into_snapshot(name);
        let is_live = |entry: &Entry| entry.time_left > Some(COPY_INTERVAL);
        snapshot.entries.first().is_some_and(is_live).then_some(snapshot)
    }

    /// Waits for a change after `seen`: of the given entries, or of anything under the name if none are given.
    pub(super) fn watch(&self, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        self.watch_tasks.get_or_init(|| {
            let calls = self.quick.clone();
            let watches = Arc::clone(&self.watches);
            let (tasks, dropped) = oneshot::channel();
            task::spawn(&Handle::current(), async move {
                let polling = watches.keep_polling(&calls);
                let listening = keep_listening(&calls.pool, &watches);
                tokio::select! { () = polling => {}, () = listening => {}, _ = dropped => {} }
            });
            tasks
        });
        let timeout = watch_timeout(seen, &entries);
        let watch = Arc::clone(&self.watches).watch(escape(seen.name.as_str()), seen.revision, entries);
        async move { time::timeout(timeout, watch).await.unwrap_or(Ok(WatchEvent::Changed)) }.boxed()
    }
}

/// The first possible name after an escaped one, because control characters are escaped.
pub(super) fn successor(name: &str) -> String {
    format!("{name} ")
}

/// No keeper may have been around to delete the entries of an expired session.
fn without_overdue(mut snapshot: Snapshot) -> Snapshot {
    snapshot.entries.retain(|entry| !is_overdue(entry));
    snapshot
}

impl NameAccess for PostgresDatabase {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        Box::pin(async move {
            let request = TransactRequest::of(None, &[NameChange::of(name)], || 0);
            let read = self.quick.transact(request).await;
            let is_copying = read.as_ref().is_err_and(|error| *error == MUST_COPY);
            self.is_copying.store(is_copying, Ordering::Relaxed);
            let row = if is_copying {
                self.scans.copy().await?.get(&escape(name.as_str())).cloned()
            } else {
                read?.snapshots.pop()
            };
            Ok(row.unwrap_or_default().into_snapshot(name))
        })
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        let read = self
            .recently_listed(name)
            .map_or_else(|| self.read(name), |listed| ok(listed).boxed());
        read.map_ok(without_overdue).boxed()
    }

    fn look<'a>(&'a self, names: &'a [Name], _may_lag: bool) -> SessionFuture<'a, Vec<Snapshot>> {
        try_join_all(names.iter().map(|name| self.read(name).map_ok(without_overdue))).boxed()
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        if self.is_copying.load(Ordering::Relaxed) {
            return sleep(COPY_INTERVAL).map(|()| Ok(WatchEvent::Changed)).boxed();
        }
        self.watch(seen, Vec::new())
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        Box::pin(async move {
            let prefix = escape(prefix);
            let to = format!("{prefix}\x7f");
            let from = prefix.max(cursor.position());
            let mut names = self.names(None, &from, &to, ROWS_PER_PAGE).await?;
            let next = names.get(ROWS_PER_PAGE - 1).map(|last| Cursor::at(successor(last)));
            names.dedup();
            Ok((names.iter().map(|name| unescape(name)).collect(), next))
        })
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        Box::pin(self.remove_for(None, entries))
    }
}
