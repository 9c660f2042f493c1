//! The connections that all sessions of a keeper share, and the calls that need no session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use tokio::runtime::Handle;

use super::calls::CallQueue;
use super::config::PostgresConfig;
use super::connection::PrimarySearch;
use super::error::malformed_reply;
use super::rows::{escape, is_overdue, unescape};
use super::transaction::{TransactReply, TransactRequest};
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::{MAX_ENTRIES_PER_COMMIT, NameAccess, NameChange, SessionFuture};
use crate::base::name::Name;
use crate::base::task;
use crate::engine::{Cursor, Page, StepError};

pub(super) const ROWS_PER_PAGE: usize = 1_000;

/// The most requests with which a caller purges a session, each for 100 entries. The background does the rest.
pub(super) const PURGES_PER_CALLER: usize = 10;

#[derive(Debug)]
pub(super) struct PostgresDatabase {
    pub(super) search: Arc<PrimarySearch>,
    /// The calls that wait for the disk and the standby.
    pub(super) flushed: CallQueue,
    /// Reads and releases, which never wait for a flush.
    pub(super) quick: CallQueue,
    /// No other call can delay a heartbeat.
    pub(super) heartbeats: CallQueue,
    /// Locked while expired sessions are removed in the background.
    reaping: Arc<tokio::sync::Mutex<()>>,
    is_reached: AtomicBool,
}

/// A number that no other keeper has, above zero.
pub(super) fn random_id() -> i64 {
    let random = getrandom::u64().expect("the operating system must provide random bytes");
    (random >> 1 | 1).cast_signed()
}

impl PostgresDatabase {
    pub(super) fn new(config: PostgresConfig) -> Self {
        let limit = config.session.options.response_limit;
        // After a silent connection, the next heartbeat must still be in time.
        let heartbeat_limit = limit.min(config.session.session_timeout / 3);
        let search = Arc::new(PrimarySearch::new(config));
        Self {
            flushed: CallQueue::new(&search, Some(random_id()), limit),
            quick: CallQueue::new(&search, None, limit),
            heartbeats: CallQueue::new(&search, Some(random_id()), heartbeat_limit),
            reaping: Arc::default(),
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
                Ok(TransactReply::Done { removed, .. }) => count += removed,
                Ok(_) => return Err(malformed_reply("a removal was refused")),
                Err(error) if index > 0 => return Err(StepError::possible(error.cause)),
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    }

    /// Ends a session if it `is_own` or its time has passed, and deletes its entries with at most `purges` requests.
    ///
    /// The first call flushes. Without that, a primary that is cut off would free the locks of a holder that lives on at
    /// its successor. Only the client learns whether the flush was confirmed, so deleting takes another call.
    pub(super) async fn expire(&self, session: i64, is_own: bool, purges: usize) -> Result<(), StepError> {
        let request = json!({ "session": session, "is_own": is_own });
        if self.flushed.step("expire", request.clone()).await? {
            for _ in 0..purges {
                if self.quick.step("purge", request.clone()).await? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Expires sessions in the background, unless that is already going on. The next report names any that remain.
    pub(super) fn reap(self: &Arc<Self>, sessions: Vec<i64>) {
        let Some(reaping) = Arc::clone(&self.reaping)
            .try_lock_owned()
            .ok()
            .filter(|_| !sessions.is_empty())
        else {
            return;
        };
        let this = Arc::clone(self);
        task::spawn(&Handle::current(), async move {
            for session in sessions {
                if let Err(error) = this.expire(session, false, 100 * PURGES_PER_CALLER).await {
                    tracing::debug!(?error, "cannot remove an expired session");
                }
            }
            drop(reaping);
        });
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
            match self.quick.transact(request).await? {
                TransactReply::Done { mut snapshots, .. } => Ok(snapshots.remove(0).into_snapshot(name)),
                _ => Err(malformed_reply("a read was refused")),
            }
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
