//! The connections that all sessions of a keeper share, and the calls that need no session.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;

use super::calls::{CallKind, CallQueue, IdleConnections};
use super::config::PostgresConfig;
use super::connection::PrimarySearch;
use super::rows::{escape, is_overdue, unescape};
use super::transaction::TransactRequest;
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::{MAX_ENTRIES_PER_COMMIT, NameAccess, NameChange, SessionFuture};
use crate::base::name::Name;
use crate::base::{lock, task};
use crate::engine::{Cursor, Page, StepError};

pub(super) const ROWS_PER_PAGE: usize = 1_000;

#[derive(Debug)]
pub(super) struct PostgresDatabase {
    pub(super) search: Arc<PrimarySearch>,
    pub(super) flushed: CallQueue,
    pub(super) quick: CallQueue,
    pub(super) heartbeats: CallQueue,
    /// The sessions that a task is expiring, each with whether it was marked.
    expiring: Mutex<HashMap<i64, Arc<SessionMark>>>,
    is_reached: AtomicBool,
}

type SessionMark = SetOnce<Result<bool, StepError>>;

impl PostgresDatabase {
    pub(super) fn new(config: PostgresConfig) -> Self {
        let search = Arc::new(PrimarySearch::new(config));
        let idle = IdleConnections::default();
        Self {
            flushed: CallQueue::new(&search, &idle, CallKind::Flushed),
            quick: CallQueue::new(&search, &idle, CallKind::Quick),
            heartbeats: CallQueue::new(&search, &idle, CallKind::Heartbeat),
            expiring: Mutex::default(),
            is_reached: AtomicBool::new(false),
            search,
        }
    }

    /// Makes sure that this role has once read the tables.
    pub(super) async fn reach(&self) -> Result<(), StepError> {
        if !self.is_reached.load(Ordering::Relaxed) {
            self.names("", "", 0).await?;
            self.is_reached.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) const fn queue(&self, may_flush: bool) -> &CallQueue {
        if may_flush { &self.flushed } else { &self.quick }
    }

    /// Removes entries for `session`, or for none. Returns how many of them existed.
    pub(super) async fn remove_for(&self, session: Option<i64>, entries: &[Entry]) -> Result<usize, StepError> {
        let mut count = 0;
        for (index, chunk) in entries.chunks(MAX_ENTRIES_PER_COMMIT).enumerate() {
            let request = TransactRequest::removing(session, chunk);
            match self.queue(request.may_flush()).transact(request).await {
                Ok(reply) => count += reply.removed,
                Err(error) if index > 0 => return Err(StepError::possible(error.cause)),
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    }

    /// Marks a session as expired if it `is_own` or its time has passed. Returns whether its entries may be deleted.
    ///
    /// Without this flush, a primary that is cut off would free the locks of a holder that lives on at its successor.
    /// Only the client learns whether the flush was confirmed, so deleting takes another call.
    pub(super) async fn mark(&self, session: i64, is_own: bool) -> Result<bool, StepError> {
        self.flushed
            .step("expire", json!({ "session": session, "is_own": is_own }))
            .await
    }

    /// Deletes all that belongs to a marked session. Other calls get their turn after each 100 entries.
    pub(super) async fn purge(&self, session: i64) -> Result<(), StepError> {
        while !self.quick.step::<bool>("purge", json!({ "session": session })).await? {}
        Ok(())
    }

    /// Marks and purges another keeper's session in the background. Concurrent callers share that.
    pub(super) fn expire(self: &Arc<Self>, session: i64) -> Arc<SessionMark> {
        let start = || {
            let (this, mark) = (Arc::clone(self), Arc::<SessionMark>::default());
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

    /// Returns up to `limit` escaped names in `from..to` in order, each as often as it has entries and records.
    pub(super) async fn names(&self, from: &str, to: &str, limit: usize) -> Result<Vec<String>, StepError> {
        let names = self
            .quick
            .step("list", json!({ "from": from, "to": to, "limit": limit }))
            .await;
        names.map_err(|error| StepError::none(error.cause))
    }
}

/// The first possible name after an escaped one, because control characters are escaped.
pub(super) fn successor(name: &str) -> String {
    format!("{name} ")
}

impl NameAccess for PostgresDatabase {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        Box::pin(async move {
            let request = TransactRequest::of(None, &[NameChange::of(name)], || 0);
            Ok(self
                .quick
                .transact(request)
                .await?
                .snapshots
                .remove(0)
                .into_snapshot(name))
        })
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        Box::pin(async move {
            let mut snapshot = self.read(name).await?;
            // No keeper may have been around to delete them.
            snapshot.entries.retain(|entry| !is_overdue(entry));
            Ok(snapshot)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        Box::pin(async move {
            let prefix = escape(prefix);
            let (to, from) = (format!("{prefix}\x7f"), prefix.max(cursor.position()));
            let mut names = self.names(&from, &to, ROWS_PER_PAGE).await?;
            let next = names.get(ROWS_PER_PAGE - 1).map(|last| Cursor::at(successor(last)));
            names.dedup();
            Ok((names.iter().map(|name| unescape(name)).collect(), next))
        })
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        Box::pin(self.remove_for(None, entries))
    }
}
