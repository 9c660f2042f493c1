//! What all PostgreSQL sessions of a keeper share: the connections, the queues of calls, and the watches.
//!
//! This file also implements `NameAccess`: the calls that need no session, such as inspecting and listing names.
//!
//! Finally, it expires the sessions of other keepers, because the server runs no timer for them. That takes two calls.
//! The first *marks* the session as expired, in a flushed commit. The second *purges* the session, which deletes its
//! rows.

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
use crate::backend::session::store::{MAX_ENTRIES_PER_COMMIT, NameAccess, SessionFuture, WatchEvent};
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::base::{lock, task};
use crate::engine::{Cursor, Freshness, Page, StepError};

pub(super) const ROWS_PER_PAGE: usize = 1_000;

/// How often a login that reads with `COPY` polls a watched name, and how long a listing may reuse one copy.
const COPY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct PostgresDatabase {
    pub(super) pool: Arc<ConnectionPool>,
    /// The queue for calls such as acquires, whose commit may be flushed.
    ///
    /// Each queue sends one request at a time. There are three, so that quick calls do not wait behind slow ones.
    pub(super) flushed: CallQueue,
    /// The queue for releases, polls and the reads of single names.
    pub(super) quick: CallQueue,
    /// The queue for calls that read a range of rows, such as a listing.
    ///
    /// While a long transaction such as a dump is open, vacuum cannot remove deleted rows. These calls must step over
    /// them, and can then take seconds.
    pub(super) scans: CallQueue,
    pub(super) watches: Arc<PolledWatches>,
    /// Set when the first watch starts the task that polls and listens for notifications. Dropping the sender ends that
    /// task.
    watch_tasks: OnceLock<oneshot::Sender<()>>,
    /// The id of this keeper's next session.
    pub(super) next_session: AtomicI64,
    /// The sessions that a task is expiring, each with the result of marking it as expired.
    expiring: Mutex<HashMap<i64, Arc<ExpiryResult>>>,
    /// Whether the check in `reach` has succeeded, so that it need not run again.
    is_reached: AtomicBool,
    /// Whether the last read without a session had to copy the tables.
    is_copying: AtomicBool,
    /// The copy of the tables that the last listing has made, and when. It is kept only if the listing filled a page.
    ///
    /// The caller of a listing may go on to inspect each name. Without this, each inspection would copy all tables
    /// again, and the total time would grow with the square of the number of names.
    listed: Mutex<Option<(Arc<TableCopy>, Instant)>>,
}

/// The result of `PostgresDatabase::mark_as_expired`, for which several callers can wait.
type ExpiryResult = SetOnce<Result<bool, StepError>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpiryReason {
    /// The session seems to have run out of time, which the server must confirm.
    Overdue,
    /// The session's own keeper ends it, whatever time it has left.
    Closing,
}

impl PostgresDatabase {
    pub(super) fn new(config: PostgresConfig) -> Self {
        let pool = Arc::new(ConnectionPool::new(PrimarySearch::new(config)));

        // A session id has two parts:
        //
        // - The upper 32 bits are the number of the keeper's notification channel, so all its sessions share them. To
        //   notify a waiter, the server takes that number from the session id of the waiter's entry.
        // - The lower 32 bits count the keeper's sessions from a random start. Their top bit is cleared, so that
        //   counting up does not carry into the upper part.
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

    /// Checks that this login can read the tables, or that there are none yet. After one success, it does nothing.
    pub(super) async fn reach(&self) -> Result<(), StepError> {
        if !self.is_reached.load(Ordering::Relaxed) {
            // List an empty range of names. Only the success of the request matters.
            match self.names(None, "", "", 0).await {
                // The pooler Pgpool-II keeps some logins from listing locks. Such a login may still be able to acquire
                // them, so that error is ignored.
                Err(error) if !is_pgpool_refusal(&error) => return Err(error),
                _ => self.is_reached.store(true, Ordering::Relaxed),
            }
        }
        Ok(())
    }

    pub(super) const fn queue_for(&self, request: &TransactRequest) -> &CallQueue {
        if request.may_flush() {
            &self.flushed
        } else {
            &self.quick
        }
    }

    /// Removes entries on behalf of `session`, or without a session. Returns how many of them existed.
    pub(super) async fn remove_for(&self, session: Option<i64>, entries: &[Entry]) -> Result<usize, StepError> {
        let keys: Vec<_> = entries.iter().map(RowKey::of).collect();
        self.remove_keys(session, &keys).await
    }

    pub(super) async fn remove_keys(&self, session: Option<i64>, keys: &[RowKey]) -> Result<usize, StepError> {
        let mut count = 0;
        for (index, chunk) in keys.chunks(MAX_ENTRIES_PER_COMMIT).enumerate() {
            let request = TransactRequest::removing(session, chunk);
            match self.queue_for(&request).transact(request).await {
                Ok(reply) => count += reply.removed,
                // Earlier chunks have been removed, so the call as a whole has had an effect.
                Err(error) if index > 0 => return Err(StepError::possible(error.cause)),
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    }

    /// Marks a session as expired. Returns whether its entries may be deleted.
    ///
    /// The commit is flushed. After a failover, a live session looks expired on the old primary, because its heartbeats
    /// go to the new one. The old primary cannot finish a flush, and so cannot free that session's locks.
    ///
    /// The entries are deleted by a second call, `purge`. The procedure cannot do that itself, because only the client
    /// learns whether the standby has confirmed the flush.
    pub(super) async fn mark_as_expired(&self, session: i64, reason: ExpiryReason) -> Result<bool, StepError> {
        let is_closing = reason == ExpiryReason::Closing;
        self.flushed
            .step(Some(session), "expire", json!({ "is_closing": is_closing }))
            .await
    }

    /// Deletes everything that belongs to a session that is marked as expired. Each request deletes up to 100 entries,
    /// so other calls run between.
    pub(super) async fn purge(&self, session: i64) -> Result<(), StepError> {
        while !self.scans.step::<bool>(Some(session), "purge", json!({})).await? {}
        Ok(())
    }

    /// Marks another keeper's session as expired and purges it, in the background. Concurrent callers share one task.
    ///
    /// The returned value is set as soon as `mark_as_expired` has returned, so that a caller need not wait for the
    /// purge.
    pub(super) fn expire(self: &Arc<Self>, session: i64) -> Arc<ExpiryResult> {
        let mut expiring = lock(&self.expiring);
        Arc::clone(expiring.entry(session).or_insert_with(|| self.start_expiry(session)))
    }

    fn start_expiry(self: &Arc<Self>, session: i64) -> Arc<ExpiryResult> {
        let this = Arc::clone(self);
        let expiry = Arc::<ExpiryResult>::default();
        let result = Arc::clone(&expiry);
        task::spawn(&Handle::current(), async move {
            let marked = this.mark_as_expired(session, ExpiryReason::Overdue).await;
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
        expiry
    }

    /// Returns up to `limit` names in the range `from..to`, in order. All are escaped.
    ///
    /// A name appears once for each of its entries, and once for its record, so the caller can count a name's rows. The
    /// exception is a login that must read with `COPY`, for which each name appears only once. That cannot happen if a
    /// `session` is given.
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
                let names: Vec<_> = names.take_while(|name| **name < *to).take(limit).collect();

                // A full page means that the listing is long, so keep the copy for the inspections that may follow.
                *lock(&self.listed) = (names.len() == ROWS_PER_PAGE).then(|| (copy, Instant::now()));
                Ok(names)
            }
            names => names.map_err(|error| StepError::none(error.cause)),
        }
    }

    /// Returns a name's snapshot from the copy of a running listing, if that copy is recent.
    ///
    /// The copy is used only if it shows the name as held, by a first entry that cannot have expired since. Otherwise
    /// this returns `None`, and the caller reads the name afresh. A name that was free in the copy may be held by now,
    /// and must not be reported as free.
    fn recently_listed(&self, name: &Name) -> Option<Snapshot> {
        let mut listed = lock(&self.listed);
        listed.take_if(|(_, made)| made.elapsed() > COPY_INTERVAL);
        let (copy, _) = listed.as_ref()?;
        let snapshot = copy.get(&escape(name.as_str()))?.clone().into_snapshot(name);

        // The copy is at most `COPY_INTERVAL` old, so an entry that had more time left has not expired yet.
        let is_live = snapshot.entries.first()?.time_left > Some(COPY_INTERVAL);
        is_live.then_some(snapshot)
    }

    /// Implements `Session::watch`. The first call starts the tasks that poll and listen.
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
        let Some(timeout) = timeout else { return watch.boxed() };
        async move { time::timeout(timeout, watch).await.unwrap_or(Ok(WatchEvent::Changed)) }.boxed()
    }
}

/// The first possible name after an escaped name, from which a listing's next page starts.
///
/// It appends a space, which is the lowest character because control characters are escaped.
pub(super) fn successor(name: &str) -> String {
    format!("{name} ")
}

/// Leaves out the entries whose sessions have run out of time. Their rows stay until some keeper expires those
/// sessions.
fn without_overdue(mut snapshot: Snapshot) -> Snapshot {
    snapshot.entries.retain(|entry| !is_overdue(entry));
    snapshot
}

impl NameAccess for PostgresDatabase {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        Box::pin(async move {
            let read = self.quick.transact(TransactRequest::reading(name)).await;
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

    fn look<'a>(&'a self, names: &'a [Name], _: Freshness) -> SessionFuture<'a, Vec<Snapshot>> {
        try_join_all(names.iter().map(|name| self.read(name).map_ok(without_overdue))).boxed()
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        // An ordinary watch polls with a procedure, which a login that reads with `COPY` must not call. So report a
        // change after a pause, whether or not there was one. The caller then reads the name again.
        if self.is_copying.load(Ordering::Relaxed) {
            return sleep(COPY_INTERVAL).map(|()| Ok(WatchEvent::Changed)).boxed();
        }
        self.watch(seen, Vec::new())
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        Box::pin(async move {
            let prefix = escape(prefix);

            // Escaped names have only characters below 0x7f, so this range covers all names with the prefix.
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
