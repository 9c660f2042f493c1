//! The requests of one keeper to each server: how many are in flight, and whether they are answered.
//!
//! Sent all at once, a burst would delay the renewals behind it. Its own requests would time out too, and each retry
//! would lengthen the delay. So acquires and releases have separate limits, and the rest of a burst waits in the
//! client. Renewals and heartbeats have none. Each shard has its own limits, so a silent one delays no other.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};

use super::outage::{Patience, ServerHealth};
use super::{Core, OnDrop, lock};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::name::Name;
use crate::engine::{Answer, Cause, Engine, Lane, NO_REPLY_AFTER, Step, StepError, TypedStep};

/// How many requests of one [`RequestClass`] are in flight. That fills several groups of a session store.
const MAX_CALLS: usize = 128;

/// How many releases are in flight ahead of their class. Few are needed, unless all of a burst is awaited.
const MAX_AWAITED: usize = 32;

/// With this many revocations waiting for their first reply, a direct attempt waits for one of them to end.
///
/// Each attempt can add one revocation. So the backlog stops growing, however fast callers abandon their calls.
const MAX_BACKLOG: usize = 4_096;

/// Requests that share a limit. No class waits for another.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestClass {
    /// First attempts in the callers' own futures. Those may never be polled again, so nothing waits for their slots.
    Direct,
    /// The first attempts beyond that limit. They queue on the keeper's thread.
    Overflow,
    /// The attempts of dispatchers, which may keep a queue entry alive or pick up a grant.
    Waiter,
    /// Unlocks in the callers' own futures. As with direct attempts, nothing waits for their slots.
    Unlock,
    /// The unlocks beyond that limit, and the releases of dropped guards. Other processes may be waiting for these.
    HoldCleanUp,
    /// The revocations of abandoned attempts.
    AttemptCleanUp,
    /// Releases that are sent again. They must not delay a first one.
    RepeatedCleanUp,
    /// Releases for which a caller of this keeper waits, and whose own class has no free slot.
    AwaitedCleanUp,
    /// Operations in the callers' own futures, such as counting a latch down. Nothing waits for their slots.
    Operation,
    /// The operations beyond that limit. They queue on the keeper's thread.
    OperationOverflow,
}

/// The traffic to one server or shard. A quorum counts as one server.
#[derive(Debug)]
pub(super) struct ServerTraffic {
    /// One for each [`RequestClass`].
    slots: [Semaphore; 10],
    /// Apart from `health`, so that an answer takes no lock.
    answered: AtomicMoment,
    health: Mutex<ServerHealth>,
    backlog: AtomicUsize,
    /// Admits the attempts that wait because of [`MAX_BACKLOG`].
    room: Notify,
}

impl Default for ServerTraffic {
    fn default() -> Self {
        let mut limits = [MAX_CALLS; 10];
        limits[RequestClass::AwaitedCleanUp as usize] = MAX_AWAITED;
        Self {
            slots: limits.map(Semaphore::new),
            answered: AtomicMoment::default(),
            health: Mutex::new(ServerHealth::new()),
            backlog: AtomicUsize::new(0),
            room: Notify::new(),
        }
    }
}

impl ServerTraffic {
    pub(super) fn free_slot(&self, class: RequestClass) -> Option<SemaphorePermit<'_>> {
        self.slots[class as usize].try_acquire().ok()
    }

    /// Waits for a slot, in the order of arrival. Returns `None` if `instead` happens first.
    pub(super) async fn slot(
        &self,
        class: RequestClass,
        instead: impl Future<Output = ()>,
    ) -> Option<SemaphorePermit<'_>> {
        // Unlike `acquire`, this never yields for tokio's budget.
        if let Some(slot) = self.free_slot(class) {
            return Some(slot);
        }
        tokio::select! {
            biased;
            () = instead => None,
            slot = self.slots[class as usize].acquire() => slot.ok(),
        }
    }

    /// Waits for a slot of this class. Once the release is `awaited`, it may also pass the backlog in a slot for that.
    pub(super) async fn release_slot(
        &self,
        class: RequestClass,
        awaited: impl Future<Output = ()>,
    ) -> Option<SemaphorePermit<'_>> {
        let mut ahead = None;
        let passes = async {
            awaited.await;
            ahead = self.slot(RequestClass::AwaitedCleanUp, pending()).await;
        };
        let own = self.slot(class, passes).await;
        own.or(ahead)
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

    /// Waits until the backlog allows another direct attempt.
    pub(super) async fn has_room(&self) {
        let room = self.room.notified();
        if self.backlog.load(Ordering::Acquire) >= MAX_BACKLOG {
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
    others: RwLock<BTreeMap<u64, Arc<ServerTraffic>>>,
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

    /// When the server last answered any request of this keeper.
    pub(super) fn last_answer(&self, server: &ServerTraffic) -> Moment {
        self.engine.last_reply().unwrap_or_else(|| server.answered.get())
    }

    /// What is known about the server of a name.
    pub(super) fn health_of(&self, name: &Name) -> ServerHealth {
        let server = self.server_of(name);
        let mut health = lock(&server.health).clone();
        health.answered(self.last_answer(&server));
        health
    }

    /// Applies [`ServerHealth::outage`] to a call that gives up now.
    pub(super) fn outage(&self, name: &Name, own: Option<&StepError>, started: Moment) -> Option<StepError> {
        self.health_of(name)
            .outage(&self.settings, own, started, self.clock_now())
    }

    /// Waits for a slot of this class, for as long as the `patience` lasts and the keeper is open.
    pub(super) async fn turn<'a>(
        &self,
        server: &'a ServerTraffic,
        name: &Name,
        class: RequestClass,
        patience: Patience,
    ) -> Result<SemaphorePermit<'a>, StepError> {
        if let Some(slot) = server.free_slot(class) {
            return Ok(slot);
        }
        let slot = server.slot(class, self.closes());
        let slot = self.patiently(name, "answer", patience, slot).await?;
        // Slots also become free when requests time out. One more request could then only be abandoned.
        self.check_patience(name, "answer", patience, self.clock_now())?;
        slot.ok_or_else(|| StepError::not_sent("the keeper is closed"))
    }

    /// Runs a call of a burst on the keeper's thread, where a caller that is not polled holds up no other.
    ///
    /// The work ends when the returned future is dropped. A result that comes just too late goes to `unclaimed`.
    pub(super) fn overflow<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
        unclaimed: impl FnOnce(T) + Send + 'static,
    ) -> BoxFuture<'static, Result<T, StepError>> {
        let (mut caller, result) = oneshot::channel();
        self.executor.spawn(async move {
            let output = tokio::select! {
                biased;
                () = caller.closed() => return,
                output = work => output,
            };
            caller.send(output).unwrap_or_else(unclaimed);
        });
        let cause = || Cause::Unreachable("the keeper's runtime has shut down".to_owned());
        result.map_err(move |_| StepError::possible(cause())).boxed()
    }

    /// Performs a step once, and records what that shows about the server.
    pub(super) async fn send<S: TypedStep>(
        &self,
        lane: Lane,
        name: &Name,
        step: Step,
        limit: Duration,
    ) -> Result<Answer<S::Reply>, StepError> {
        let (server, sent) = (self.server_of(name), self.clock_now());
        let unanswered = |until: Moment, error: Option<&StepError>| {
            let mut health = lock(&server.health);
            health.answered(self.last_answer(&server));
            // A busy client notices the time limit late. That delay is not the server's silence.
            health.unanswered(sent, until.min(sent.plus(limit)), error);
        };
        let mut request = self.engine.perform(lane, step, limit);
        let mut check = sent.plus(NO_REPLY_AFTER);
        let result = loop {
            if let Some(result) = self.timeout_at(check, &mut request).await {
                // The error of a single renewal is inside the reply.
                break result.and_then(Answer::of::<S>);
            }
            unanswered(check, None);
            check = self.clock_now().plus(NO_REPLY_AFTER);
        };
        match &result {
            Ok(_) => server.note_answer(self.clock_now()),
            Err(error) if error.is_transient() && error.cause != Cause::Revoked => {
                unanswered(self.clock_now(), Some(error));
            }
            Err(_) => {}
        }
        result
    }

    /// Waits for `work`, which depends on other requests to the server of `name`.
    ///
    /// # Errors
    /// At the end of the patience, that the server did not send the `missing` reply, or what else has stopped it.
    pub(super) async fn patiently<T>(
        &self,
        name: &Name,
        missing: &str,
        patience: Patience,
        work: impl Future<Output = T>,
    ) -> Result<T, StepError> {
        let (mut work, mut end) = (pin!(work), patience.end());
        loop {
            if let Some(output) = self.timeout_at(end, &mut work).await {
                return Ok(output);
            }
            end = self.check_patience(name, missing, patience, end)?;
        }
    }

    /// Returns the end of the patience, or the error of [`patiently`](Self::patiently) if that is not after `now`.
    fn check_patience(&self, name: &Name, missing: &str, patience: Patience, now: Moment) -> Result<Moment, StepError> {
        let later = patience.after_answer(self.last_answer(&self.server_of(name)));
        if now < later.end() {
            return Ok(later.end());
        }
        let silence = later.end().since(later.since);
        let error = StepError::none(Cause::no_reply(missing, &self.settings.servers, silence));
        Err(self.outage(name, Some(&error), patience.since).unwrap_or(error))
    }
}
