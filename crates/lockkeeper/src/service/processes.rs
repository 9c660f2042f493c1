//! Stores the description of this process on the server, and looks up those of holders and waiters.
//!
//! An owner id alone does not tell an operator who holds a lock. So each keeper writes a *process record* with its
//! host, pid and program, under an id that all its owner ids contain. Inspections and timeout errors read these process
//! records.
//!
//! All of this is best effort. A failed request leaves a holder without a description, and never fails a call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, oneshot};

use super::{Core, lock};
use crate::base::Locked;
use crate::base::clock::Moment;
use crate::base::owner::process_of;
use crate::base::process::{Process, ProcessId};
use crate::base::random::{HashMap, HashSet};
use crate::base::task;
use crate::base::task::join_all;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::engine::{Holder, KnownProcess, PROCESS_RECORD_INTERVAL, ProcessList, ProcessRequest, SessionAges};

/// The pause after a transient failure to write the process record.
const PROCESS_RECORD_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The shortest lease that the process record's TTL covers: one hour.
///
/// The process record *covers* a lease if it outlives that lease, so that a crashed holder can be named for as long as
/// its lock exists. A lease that is not yet covered causes an extra write, with a longer TTL. This minimum makes such
/// writes rare.
const MIN_COVERED_LEASE_MS: u64 = 60 * 60 * 1_000;

/// The longest lease that the process record's TTL covers: 30 days.
const MAX_COVERED_LEASE_MS: u64 = 30 * 24 * MIN_COVERED_LEASE_MS;

/// How long the process record outlives the longest lease that this keeper has used.
const PROCESS_RECORD_EXTRA_TTL: Duration = Duration::from_mins(10);

/// How long replies about other processes are reused.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// The most process records that one call of `describe` reads. Any further holders or waiters stay without a
/// description.
const MAX_PROCESS_RECORD_READS: usize = 256;

/// Controls the task that writes this keeper's process record.
#[derive(Debug, Default)]
pub(crate) struct ProcessRecordTask {
    /// The longest lease that this keeper has used. It stays 0 until a lease exceeds [`MIN_COVERED_LEASE_MS`].
    longest_lease_ms: AtomicU64,
    /// Wakes the task, so that it writes the process record with a longer TTL.
    changed: Notify,
    /// Whether the task has started, so that the server may have a process record that `leave_server` must remove.
    exists: AtomicBool,
    /// Whether `leave_server` has begun to end the engine's sessions.
    has_closed_engine: AtomicBool,
}

impl ProcessRecordTask {
    /// Makes the process record outlive a lease, so that the lock of a crashed holder can still be traced to its
    /// process.
    pub(crate) fn cover(&self, lease_ms: u64) {
        if lease_ms > MIN_COVERED_LEASE_MS && self.longest_lease_ms.fetch_max(lease_ms, Ordering::AcqRel) < lease_ms {
            self.changed.notify_one();
        }
    }

    fn ttl(&self) -> Duration {
        let lease_ms = self.longest_lease_ms.load(Ordering::Acquire);
        Duration::from_millis(lease_ms.clamp(MIN_COVERED_LEASE_MS, MAX_COVERED_LEASE_MS)) + PROCESS_RECORD_EXTRA_TTL
    }
}

/// Recent replies about other processes.
#[derive(Debug, Default)]
pub(super) struct ProcessCache {
    session_ages: Option<Arc<SessionAges>>,
    expires: Option<Moment>,
    /// `None` for a process without a readable process record.
    process_records: HashMap<ProcessId, Option<KnownProcess>>,
    /// The results of `check_processes`: the description of each process, including whether it is connected to the
    /// server. `None` if that is unknown.
    ///
    /// Only the processes that were asked about are cached, not the server's whole list of connected ones. A process
    /// that connected later would be missing from a cached list, and would wrongly appear disconnected.
    checked: HashMap<ProcessId, Option<Process>>,
}

/// The keeper of a holder or a waiter. That which has detached a hold is no longer its keeper.
fn process_id_of(holder: &Holder) -> Option<ProcessId> {
    process_of(&holder.owner).filter(|_| !holder.is_detached())
}

impl Core {
    /// Starts the task that writes this keeper's process record, and waits briefly for the first write.
    pub(crate) async fn start_process_record(&self) {
        if !self.settings.writes_process_record {
            return;
        }

        let engine = Arc::clone(&self.engine);
        let control = Arc::clone(&self.process_record_task);
        control.exists.store(true, Ordering::Release);
        let closed = Arc::clone(&self.closed);
        let timeout = self.settings.response_timeout;
        let (first_write, written) = oneshot::channel::<()>();
        let mut first_write = Some(first_write);

        self.executor.spawn(async move {
            while !closed.initialized() {
                let mut pause = PROCESS_RECORD_INTERVAL;
                if let Err(error) = engine.processes(ProcessRequest::Write(control.ttl()), timeout).await {
                    tracing::debug!(?error, "cannot write the process record");
                    if error.is_transient() {
                        pause = PROCESS_RECORD_RETRY_PAUSE;
                    }
                }

                // Dropping the sender ends the wait below, whether or not the write has succeeded.
                drop(first_write.take());
                let _ = tokio::time::timeout(pause, control.changed.notified()).await;
            }
        });

        // Run the timeout on the keeper's runtime, which has timers even if the caller's has none.
        let waiting = async move { tokio::time::timeout(NO_REPLY_AFTER, written).await };
        let _ = task::run_on(self.executor.handle(), waiting).await;
    }

    /// Returns a future that removes the keeper's session or process record from the server. `None` if there is
    /// neither.
    ///
    /// Call it only when nothing is held any more. The future must run on the keeper's runtime.
    pub(crate) fn leave_server(&self) -> Option<BoxFuture<'static, ()>> {
        let engine = Arc::clone(&self.engine);
        let has_process_record = self.process_record_task.exists.swap(false, Ordering::AcqRel);

        let closed = self.engine.close();
        if closed.is_none() && !has_process_record {
            return None;
        }

        let task = Arc::clone(&self.process_record_task);
        Some(Box::pin(async move {
            // Rewriting the process record with a TTL of 1 ms removes it, and needs no permission to delete. The timeout
            // is short, because the record expires anyway. An engine with sessions ignores this, and ends them below.
            if has_process_record {
                let request = ProcessRequest::Write(Duration::from_millis(1));
                drop(engine.processes(request, NO_REPLY_AFTER).await);
            }
            if let Some(closed) = closed {
                task.has_closed_engine.store(true, Ordering::Release);
                closed.await;
            }
        }))
    }

    pub(crate) fn has_closed_engine(&self) -> bool {
        self.process_record_task.has_closed_engine.load(Ordering::Acquire)
    }

    /// Fills in the `process` of holders or waiters from at most [`MAX_PROCESS_RECORD_READS`] process records.
    pub(crate) async fn describe(&self, holders: &mut [Holder]) {
        let undescribed = holders.iter().filter(|holder| holder.process.is_none());
        let mut seen = HashSet::default();
        let mut ids = Vec::new();
        for id in undescribed.filter_map(process_id_of) {
            if ids.len() < MAX_PROCESS_RECORD_READS && seen.insert(id) {
                ids.push(id);
            }
        }

        let described = self.read_process_records(ids).await;
        for holder in holders {
            if let Some(known) = process_id_of(holder).and_then(|id| described.get(&id)) {
                holder.process = Some(known.process.clone());
            }
        }
    }

    /// Fills in whether the process of each holder is connected to the server, where that is not yet known.
    pub(crate) async fn look_up_holder_connections(&self, mut holders: Vec<&mut Holder>) {
        if self.flush.is_inherited() {
            return;
        }

        // A detached hold has no connection, and its session gets no heartbeats.
        holders.retain(|holder| !holder.is_detached());

        // A store with sessions lists no connections, but may know when each session was last renewed.
        if holders.iter().any(|holder| holder.session.is_some()) {
            let ages = self.session_ages().await;
            for holder in holders {
                holder.since_renewal = holder.session.as_ref().and_then(|session| ages.get(session).copied());
            }
            return;
        }

        holders.retain(|holder| {
            holder
                .process
                .as_ref()
                .is_none_or(|process| process.connected.is_none())
        });

        let ids: HashSet<_> = holders.iter().filter_map(|holder| process_id_of(holder)).collect();
        let mut checked = self.process_cache().checked.clone();
        if !ids.iter().all(|id| checked.contains_key(id)) {
            checked = self.check_processes(ids).await;
            self.process_cache().checked.extend(checked.clone());
        }

        for holder in holders {
            if let Some(Some(process)) = process_id_of(holder).and_then(|id| checked.get(&id)) {
                holder.process = Some(process.clone());
            }
        }
    }

    /// Reads the ages of all sessions, through the cache.
    async fn session_ages(&self) -> Arc<SessionAges> {
        if let Some(cached) = &self.process_cache().session_ages {
            return Arc::clone(cached);
        }
        let ages = self.ask_processes(ProcessRequest::ListConnected).await.session_ages;
        Arc::clone(self.process_cache().session_ages.insert(Arc::new(ages)))
    }

    /// Finds out whether each of these processes is connected to the server.
    ///
    /// Returns each one's description with its field `connected` set, or `None` if that could not be determined.
    async fn check_processes(&self, ids: HashSet<ProcessId>) -> HashMap<ProcessId, Option<Process>> {
        let list = self.ask_processes(ProcessRequest::ListConnected).await;

        // The list may be incomplete, for example if one master of a cluster has not replied. Only a process that is
        // missing from a complete list counts as disconnected. Its description must then come from its process record.
        let is_absent = |id: &ProcessId| list.is_complete && !list.processes.contains_key(id);
        let absent = self
            .read_process_records(ids.iter().copied().filter(is_absent).collect())
            .await;

        let check = |id| {
            let listed = list.processes.get(&id);
            let known = listed.or(absent.get(&id).filter(|known| !list.may_reconnect(known)));
            let known = known.filter(|known| known.is_listable)?;
            Some(Process {
                connected: Some(listed.is_some()),
                ..known.process.clone()
            })
        };
        ids.into_iter().map(|id| (id, check(id))).collect()
    }

    async fn read_process_records(&self, ids: Vec<ProcessId>) -> HashMap<ProcessId, KnownProcess> {
        let reads = ids
            .into_iter()
            .map(|id| async move { Some((id, self.read_process_record(id).await?)) });
        join_all(reads).await.into_iter().flatten().collect()
    }

    /// Reads one process record, through the cache. `None` if it is missing or cannot be read.
    async fn read_process_record(&self, id: ProcessId) -> Option<KnownProcess> {
        if let Some(cached) = self.process_cache().process_records.get(&id) {
            return cached.clone();
        }
        let known = self.ask_processes(ProcessRequest::Read(id)).await.processes.remove(&id);
        self.process_cache().process_records.insert(id, known.clone());
        known
    }

    /// Sends a request about processes. If it fails, the result is an empty list that is marked as incomplete.
    async fn ask_processes(&self, request: ProcessRequest) -> ProcessList {
        let list = self.engine.processes(request, self.settings.response_timeout).await;
        list.unwrap_or_default()
    }

    /// Locks the cache, and empties it first if it has expired.
    fn process_cache(&self) -> Locked<'_, ProcessCache> {
        let now = self.clock_now();
        let mut cache = lock(&self.process_cache);
        if cache.expires.is_none_or(|expires| expires <= now) {
            *cache = ProcessCache::default();
            cache.expires = Some(now.plus(CACHE_TTL));
        }
        cache
    }
}
