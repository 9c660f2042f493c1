//! Limits the requests that a keeper has in flight to each server, and remembers when each server last replied.
//!
//! Suppose that thousands of tasks call `lock()` at once. If the keeper sent all those requests, the renewals behind
//! them would be late, and held locks could expire. The requests themselves would time out too, and each retry would
//! add to the delay. So a request needs a *slot*, and the rest of a burst waits in the client.
//!
//! - A request that a caller sends from its own future takes a *direct slot*. If none is free, the request *overflows*:
//!   it moves to the keeper's thread.
//! - On the keeper's thread, a request waits for a slot of its [`RequestClass`].
//! - Renewals and heartbeats need no slot.
//!
//! Each shard has its own slots, so a silent shard delays no other.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};

use super::Core;
use super::retry::FailureStreak;
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::base::timeouts::RetryDeadline;
use crate::base::{read_lock, write_lock};
use crate::engine::{Cause, Engine, StepError};

/// The number of slots of most [`RequestClass`]es, and of direct slots.
///
/// On a store with sessions, the engine combines concurrent steps into one request. The number is high enough to fill
/// several such requests at a time.
const MAX_CALLS: usize = 128;

/// The number of slots of each class for jobs.
///
/// Thousands of jobs come due at the same moment. Other calls of the keeper then wait behind only these few requests.
const MAX_JOB_CALLS: usize = 64;

/// The number of direct slots for jobs.
const MAX_DIRECT_JOB_CALLS: usize = 4;

/// The limit on the *backlog*: the revocations whose first release request has not ended yet.
///
/// A caller that abandons an unanswered acquire leaves a revocation behind. Callers that give up and retry in a fast
/// loop could create revocations faster than they finish. So at this limit, a new direct attempt first waits until one
/// revocation leaves the backlog.
const MAX_BACKLOG: usize = 4_096;

/// How many leftovers a closing keeper retries at the same time. A slow master has time for only one round of them.
const MAX_LEFTOVERS: usize = 4_096;

/// A class of requests on the keeper's thread. Each class has its own slots, which it gives out in order of arrival.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestClass {
    /// Releases, for which other processes may be waiting.
    Release,
    /// The attempts of dispatchers, except for jobs. If they waited behind a burst, their queue entries or handed-off
    /// locks could expire.
    Waiter,
    /// The last releases of a closing keeper on a minority of a quorum's masters.
    Leftover,
    /// The admissions of jobs that have come due (`job/burst.rs`). Each covers several requests of the other classes.
    DueJob,
    /// The requests with which a job's call or loop begins, up to its first attempt.
    NewJob,
    /// The later requests of a job. Other replicas are waiting for those, so they overtake the new jobs.
    StartedJob,
    /// The returns of tries. A closing keeper has only the margin for all of them.
    ReturnedTry,
    /// Inspections and forced releases, which are not retried. They and a burst of locks do not delay each other.
    Inspection,
    /// All other requests, such as first attempts and operations.
    Call,
}

/// The traffic to one server or shard. A quorum counts as one server.
#[derive(Debug)]
pub(super) struct ServerTraffic {
    /// The slots of each [`RequestClass`].
    slots: [Semaphore; 9],
    /// The slots for requests that callers send from their own futures.
    direct: Semaphore,
    direct_for_jobs: Semaphore,
    /// When the server last replied to any request of this keeper.
    answered: AtomicMoment,
    /// When it last replied to a request that is not retried. [`Core::last_answer`] counts no error, nor every read.
    pub(super) inspected: AtomicMoment,
    backlog: AtomicUsize,
    /// Admits the attempts that wait because of [`MAX_BACKLOG`].
    room: Notify,
}

impl Default for ServerTraffic {
    fn default() -> Self {
        Self {
            slots: [
                MAX_CALLS,
                MAX_CALLS,
                MAX_LEFTOVERS,
                MAX_CALLS,
                MAX_JOB_CALLS,
                MAX_JOB_CALLS,
                MAX_CALLS,
                MAX_CALLS,
                MAX_CALLS,
            ]
            .map(Semaphore::new),
            direct: Semaphore::new(MAX_CALLS),
            direct_for_jobs: Semaphore::new(MAX_DIRECT_JOB_CALLS),
            answered: AtomicMoment::default(),
            inspected: AtomicMoment::default(),
            backlog: AtomicUsize::new(0),
            room: Notify::new(),
        }
    }
}

impl ServerTraffic {
    /// Takes a slot for a request in the caller's own future. With `None`, the request must queue on the keeper's
    /// thread.
    ///
    /// No request ever waits for a direct slot, because such a wait might never end. The slots belong to callers'
    /// futures, and a future that is neither polled nor dropped keeps its slot for good.
    pub(super) fn direct_slot(&self, class: RequestClass) -> Option<SemaphorePermit<'_>> {
        match class {
            RequestClass::NewJob | RequestClass::StartedJob => self.direct_for_jobs.try_acquire().ok(),
            _ => self.direct.try_acquire().ok(),
        }
    }

    /// Takes a slot of this class without waiting. `None` if all are in use.
    pub(super) fn free_slot(&self, class: RequestClass) -> Option<SemaphorePermit<'_>> {
        self.slots[class as usize].try_acquire().ok()
    }

    pub(super) async fn slot(&self, class: RequestClass) -> SemaphorePermit<'_> {
        // Try without waiting first. `acquire` may yield for tokio's cooperative budget even if a slot is free.
        if let Some(slot) = self.free_slot(class) {
            return slot;
        }
        let slot = self.slots[class as usize].acquire().await;
        slot.expect("the semaphore is never closed")
    }

    /// Counts a revocation in the backlog, until the returned value is dropped.
    pub(super) fn add_to_backlog(self: &Arc<Self>) -> DropGuard<(), impl FnOnce(()) + use<>> {
        self.backlog.fetch_add(1, Ordering::AcqRel);
        let server = Arc::clone(self);

        // The match is on the size before this revocation left. If the backlog has just fallen below the limit, all
        // waiting attempts may proceed. If it is still full, one attempt takes the place of this revocation.
        DropGuard::new((), move |()| match server.backlog.fetch_sub(1, Ordering::AcqRel) {
            ..MAX_BACKLOG => {}
            MAX_BACKLOG => server.room.notify_waiters(),
            _ => server.room.notify_one(),
        })
    }

    pub(super) fn is_backlogged(&self) -> bool {
        self.backlog.load(Ordering::Acquire) >= MAX_BACKLOG
    }

    /// Waits until the backlog allows another direct attempt.
    pub(super) async fn has_room(&self) {
        let room = self.room.notified();
        if self.is_backlogged() {
            room.await;
        }
    }

    pub(super) fn note_answer(&self, now: Moment) {
        self.answered.raise(now);
    }
}

/// The traffic to each server of one keeper.
#[derive(Debug, Default)]
pub(super) struct TrafficTable {
    /// Shard 0, which is the only one on most stores.
    first: Arc<ServerTraffic>,
    others: RwLock<HashMap<u64, Arc<ServerTraffic>>>,
}

impl TrafficTable {
    pub(super) fn of(&self, engine: &dyn Engine, name: &Name) -> Arc<ServerTraffic> {
        let shard = engine.shard_of(name);
        if shard == 0 {
            return Arc::clone(&self.first);
        }
        if let Some(known) = read_lock(&self.others).get(&shard) {
            return Arc::clone(known);
        }
        let mut others = write_lock(&self.others);
        Arc::clone(others.entry(shard).or_default())
    }
}

impl Core {
    /// The traffic to the server that has this name now.
    pub(super) fn server_of(&self, name: &Name) -> Arc<ServerTraffic> {
        self.traffic.of(&*self.engine, name)
    }

    /// When the server of a name last replied to any request of this keeper.
    pub(super) fn last_answer(&self, name: &Name) -> Moment {
        let of_engine = self.engine.last_reply();
        of_engine.unwrap_or_else(|| self.server_of(name).answered.get())
    }

    /// Waits for a slot of this class. Fails when the keeper closes, or at `retry_deadline`, when the call gives up.
    pub(super) async fn turn<'a>(
        &self,
        server: &'a ServerTraffic,
        name: &Name,
        class: RequestClass,
        retry_deadline: &mut RetryDeadline,
    ) -> Result<SemaphorePermit<'a>, FailureStreak> {
        if let Some(slot) = server.free_slot(class) {
            return Ok(slot);
        }

        let closed = FailureStreak::of(StepError::none(Cause::Closed), retry_deadline.since);
        tokio::select! {
            biased;
            () = self.closes() => Err(closed),
            slot = self.wait_while_answered(name, "reply", retry_deadline, server.slot(class)) => slot,
        }
    }

    /// Runs a request that got no direct slot on the keeper's thread, and returns a future for its result.
    ///
    /// `work` must wait for its slot there, and not in the caller's future. That future might be given a slot and then
    /// never be polled again. The slot would be lost to the requests that wait behind it.
    ///
    /// Dropping the returned future cancels the work. If the work finishes just as the caller leaves, its result goes
    /// to `unclaimed`, which can undo it.
    pub(super) fn overflow<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
        unclaimed: impl FnOnce(T) + Send + 'static,
    ) -> BoxFuture<'static, Result<T, FailureStreak>> {
        let (mut caller, result) = oneshot::channel();
        self.executor.spawn(async move {
            let output = tokio::select! {
                biased;
                () = caller.closed() => return,
                output = work => output,
            };
            caller.send(output).unwrap_or_else(unclaimed);
        });

        let error = StepError::possible(Cause::Unreachable("the keeper's runtime has shut down".to_owned()));
        let failure = FailureStreak::of(error, self.clock_now());
        result.map_err(|_| failure).boxed()
    }
}
