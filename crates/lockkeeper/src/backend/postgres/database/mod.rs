//! What all PostgreSQL sessions of a keeper share: the connections, the queues of calls, and the watches.
//!
//! - `names.rs` has the calls that need no session, such as inspecting and listing names.
//! - `expiry.rs` ends sessions, including those of other keepers.

mod expiry;
mod names;

use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Arc, Mutex, OnceLock};

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{self, Instant};

pub(super) use self::expiry::ExpiryReason;
use self::expiry::ExpiryResult;
pub(super) use self::names::{ROWS_PER_PAGE, successor};
use super::calls::{CallKind, CallQueue};
use super::config::PostgresConfig;
use super::copy::TableCopy;
use super::listen::keep_listening;
use super::pool::{ConnectionPool, random_id};
use super::primary::PrimarySearch;
use super::rows::{RowKey, escape};
use super::transaction::TransactRequest;
use super::watch::{PolledWatches, watch_timeout};
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::{MAX_ENTRIES_PER_COMMIT, SessionFuture, WatchEvent};
use crate::base::random::HashMap;
use crate::base::task;
use crate::engine::StepError;

#[derive(Debug)]
pub(super) struct PostgresDatabase {
    pub(super) pool: Arc<ConnectionPool>,
    /// The queue for calls such as acquires, whose commit may be flushed.
    ///
    /// Each queue sends one request at a time. There are several, so that quick calls do not wait behind slow ones.
    pub(super) flushed: CallQueue,
    /// The queue for the marks of jobs.
    pub(super) marks: CallQueue,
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
    /// Whether a task is looking for further expired sessions.
    is_sweeping: AtomicBool,
    /// Whether the keeper has closed, so that this task must end.
    pub(super) is_closed: AtomicBool,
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

/// A session id has two parts:
///
/// - The upper 32 bits are the number of the keeper's notification channel, so all its sessions share them. To
///   notify a waiter, the server takes that number from the session id of the waiter's entry.
/// - The lower 32 bits count the keeper's sessions from a random start. Their top bit is cleared, so that
///   counting up does not carry into the upper part.
pub(super) fn random_session_id() -> i64 {
    random_id() >> 1 & !(1 << 31)
}

impl PostgresDatabase {
    pub(super) fn new(config: PostgresConfig) -> Self {
        let pool = Arc::new(ConnectionPool::new(PrimarySearch::new(config)));

        let first_session = random_session_id();
        Self {
            flushed: CallQueue::new(&pool, CallKind::Flushed),
            marks: CallQueue::new(&pool, CallKind::Flushed),
            quick: CallQueue::new(&pool, CallKind::Unflushed),
            scans: CallQueue::new(&pool, CallKind::Unflushed),
            watches: Arc::new(PolledWatches::new(first_session >> 32)),
            watch_tasks: OnceLock::new(),
            next_session: AtomicI64::new(first_session + 1),
            expiring: Mutex::default(),
            is_sweeping: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            is_reached: AtomicBool::new(false),
            is_copying: AtomicBool::new(false),
            listed: Mutex::default(),
            pool,
        }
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
