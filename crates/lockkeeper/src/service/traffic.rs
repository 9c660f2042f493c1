//! The requests of one keeper to each server: how many are in flight, and whether they are answered.
//!
//! Sent all at once, a burst would delay the renewals behind it. Its own requests would time out too, and each retry
//! would lengthen the delay. So each [`RequestClass`] has a limit, and the rest of a burst waits in the client. Renewals
//! and heartbeats have none. Each shard has its own limits, so a silent one delays no other.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};

use super::retry::FailureStreak;
use super::{Core, OnDrop};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::timeouts::RetryDeadline;
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::engine::{Cause, Engine, StepError};

/// How many requests of one [`RequestClass`] are in flight. That fills several groups of a session store.
const MAX_CALLS: usize = 128;

/// With this many revocations waiting for their first reply, a direct attempt waits for one of them to end.
///
/// Each attempt can add one revocation. So the backlog stops growing, however fast callers abandon their calls.
const MAX_BACKLOG: usize = 4_096;

/// Requests on the keeper's thread that share a limit, and wait for it in the order of their arrival.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestClass {
    /// Releases, for which other processes may be waiting.
    Release,
    /// The attempts of dispatchers. Behind a burst, they would lose a queue entry or a lock that was handed to them.
    Waiter,
    /// All other requests, such as first attempts and operations.
    Call,
}

/// The traffic to one server or shard. A quorum counts as one server.
#[derive(Debug)]
pub(super) struct ServerTraffic {
    /// One for each [`RequestClass`].
    slots: [Semaphore; 3],
    /// The requests that callers send from their own futures.
    direct: Semaphore,
    answered: AtomicMoment,
    backlog: AtomicUsize,
    /// Admits the attempts that wait because of [`MAX_BACKLOG`].
    room: Notify,
}

impl Default for ServerTraffic {
    fn default() -> Self {
        Self {
            slots: [MAX_CALLS; 3].map(Semaphore::new),
            direct: Semaphore::new(MAX_CALLS),
            answered: AtomicMoment::default(),
            backlog: AtomicUsize::new(0),
            room: Notify::new(),
        }
    }
}

impl ServerTraffic {
    /// Admits a request in the caller's own future. Without a slot, the request must queue on the keeper's thread.
    ///
    /// Such a future may never be polled again, so nothing waits for these slots.
    pub(super) fn direct_slot(&self) -> Option<SemaphorePermit<'_>> {
        self.direct.try_acquire().ok()
    }

    /// A slot of this class, if no other request is waiting for one.
    pub(super) fn free_slot(&self, class: RequestClass) -> Option<SemaphorePermit<'_>> {
        self.slots[class as usize].try_acquire().ok()
    }

    /// Waits for a slot of this class.
    pub(super) async fn slot(&self, class: RequestClass) -> SemaphorePermit<'_> {
        // Unlike `acquire`, this never yields for tokio's budget.
        if let Some(slot) = self.free_slot(class) {
            return slot;
        }
        let slot = self.slots[class as usize].acquire().await;
        slot.expect("the semaphore is never closed")
    }

    /// Counts a revocation in the backlog, until the returned value is dropped.
    pub(super) fn add_to_backlog(self: &Arc<Self>) -> OnDrop<impl FnOnce() + use<>> {
        self.backlog.fetch_add(1, Ordering::AcqRel);
        let server = Arc::clone(self);
        OnDrop::new(move || match server.backlog.fetch_sub(1, Ordering::AcqRel) {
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
        self.answered.set(now);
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
        if let Some(known) = self.others.read().unwrap_or_else(PoisonError::into_inner).get(&shard) {
            return Arc::clone(known);
        }
        let mut others = self.others.write().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(others.entry(shard).or_default())
    }
}

impl Core {
    /// The traffic to the server that has this name now.
    pub(super) fn server_of(&self, name: &Name) -> Arc<ServerTraffic> {
        self.traffic.of(&*self.engine, name)
    }

    /// When the server of a name last answered any request of this keeper.
    pub(super) fn last_answer(&self, name: &Name) -> Moment {
        let of_engine = self.engine.last_reply();
        of_engine.unwrap_or_else(|| self.server_of(name).answered.get())
    }

    /// Waits for a slot of this class, for as long as the `patience` lasts and the keeper is open.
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
        let closed = FailureStreak::of(
            StepError::not_sent("the keeper is closed"),
            retry_deadline.since,
            Moment::ZERO,
        );
        tokio::select! {
            biased;
            () = self.closes() => Err(closed),
            slot = self.wait_while_answered(name, "answer", retry_deadline, server.slot(class)) => slot,
        }
    }

    /// Runs a call of a burst on the keeper's thread, where a caller that is not polled holds up no other.
    ///
    /// The work ends when the returned future is dropped. A result that comes just too late goes to `unclaimed`.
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
        let failure = FailureStreak::of(error, self.clock_now(), Moment::ZERO);
        result.map_err(|_| failure).boxed()
    }
}
