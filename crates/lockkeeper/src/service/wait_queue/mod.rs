//! The wait queue: where the callers of one process wait for an object.
//!
//! A caller that finds nobody before it asks the server itself, in its own task: that is a direct attempt. The others wait, and one background task,
//! the dispatcher, asks the server for the first of them.
//!
//! Of a mutex a process has one hold at most, and nobody asks the server for it meanwhile. The hold passes from one caller to the next without a
//! request, as long as the hand-off budget allows. Of every other object each caller gets a hold of its own.
//!
//! [`state`] has the rules, [`dispatcher`] and [`direct`] send the requests.

mod conversion;
mod direct;
mod dispatcher;
mod release;
mod state;
#[cfg(test)]
mod tests;
mod waiter;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use direct::Direct;
use state::{Arrival, Call, QueueState};
use tokio::sync::Notify;
use tracing::Instrument;
use waiter::{Wait, Waited, Waiter};

use super::core::Core;
use super::guard::GuardInner;
use super::hold::{Grant, Hold, HoldState};
use super::request::{Budget, Request, account};
use super::retry::outage;
use super::waiting::sleep_until;
use crate::base::clock::Moment;
use crate::engine::{Busy, Target};
use crate::error::{Error, LossReason};

#[derive(Debug)]
pub(crate) struct WaitQueue {
    pub(crate) core: Arc<Core>,
    pub(crate) target: Arc<Target>,
    /// Tells queues of one object apart; 0 if there is only one.
    serial: u64,
    state: Mutex<QueueState>,
    /// Wakes the dispatcher.
    changed: Notify,
}

impl WaitQueue {
    pub(super) fn new(core: Arc<Core>, target: Arc<Target>, serial: u64) -> Arc<Self> {
        Arc::new(Self {
            core,
            serial,
            state: Mutex::new(QueueState::new(Arc::clone(&target))),
            changed: Notify::new(),
            target,
        })
    }

    /// Whether both are for the same object of the same keeper.
    pub(crate) fn is_for_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.core, &other.core)
            && self.target.spec == other.target.spec
            && self.target.name == other.target.name
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies an event, then wakes the callers whose wait it ended. Waking may run anything, even the end of a guard of this queue, and so
    /// never happens while the state is locked.
    fn update<R>(&self, event: impl FnOnce(&mut QueueState) -> R) -> R {
        Self::apply(self.lock(), event)
    }

    /// As [`update`](Self::update), for an event that asks what is held at `now`.
    fn update_at<R>(&self, now: Moment, event: impl FnOnce(&mut QueueState) -> R) -> R {
        let mut state = self.lock();
        while let Some(expired) = state.expired(now) {
            drop(state);
            // This wakes whoever watches the hold.
            expired.state(now);
            state = self.lock();
        }
        Self::apply(state, event)
    }

    fn apply<R>(mut state: MutexGuard<'_, QueueState>, event: impl FnOnce(&mut QueueState) -> R) -> R {
        let result = event(&mut state);
        let ended = std::mem::take(&mut state.ended);
        drop(state);
        for (waiter, error) in ended {
            waiter.fail(error);
        }
        result
    }

    fn call(self: &Arc<Self>, call: Call) {
        match call {
            Call::Start => self.core.executor.spawn(dispatcher::run(Arc::clone(self))),
            Call::Wake => self.changed.notify_one(),
            Call::Nothing => {}
        }
    }

    /// Gets a turn, within the request's budget.
    pub(crate) async fn acquire(self: &Arc<Self>, request: &Request) -> Result<Arc<GuardInner>, Error> {
        self.core.check(&self.target)?;
        let started = self.core.now();
        let span = tracing::debug_span!("acquire", name = %self.target.name);
        // Where every caller has its own place on the server, none waits for another one.
        let queue = if self.target.spec.has_local_queue() || request.budget == Budget::Try {
            Arc::clone(self)
        } else {
            self.core.separate_queue(&self.target)
        };
        let mut result = queue.acquire_from(request, started).instrument(span).await;
        if let Err(closed) = self.core.check_open() {
            // What was granted while the keeper closed is given back by dropping it.
            result = Err(closed);
        }
        account(&self.core, &self.target, request, started, &result);
        result
    }

    async fn acquire_from(self: &Arc<Self>, request: &Request, started: Moment) -> Result<Arc<GuardInner>, Error> {
        let deadline = request.deadline(&self.core.settings, started);
        loop {
            if request.budget == Budget::Try && self.target.spec.has_one_hold() {
                tokio::select! {
                    biased;
                    () = self.let_others_go_first() => {}
                    () = sleep_until(&self.core, deadline.unwrap_or(started)) => {}
                }
                self.check_time(request, started, deadline)?;
            }
            let now = self.core.now();
            // Asked under the lock: a closing keeper ends the waits that it finds, and no later one.
            let arrival = self.update_at(now, |state| {
                self.core.check_open()?;
                Ok::<_, Error>(state.arrive(request, now))
            })?;
            let waiter = match arrival {
                Arrival::Busy(left) => return Err(self.busy_error(0, left)),
                Arrival::Queued(waiter, call) => {
                    self.call(call);
                    waiter
                }
                Arrival::Attempt { first } => match self.attempt_directly(request, first, started, deadline).await? {
                    Direct::Granted(turn) => return Ok(turn),
                    Direct::Queued(waiter) => waiter,
                    Direct::TooLate => {
                        self.check_time(request, started, deadline)?;
                        continue;
                    }
                },
            };
            match Wait::new(self, waiter, deadline).await {
                // It lay in the slot until its lease had expired, since nobody polled the caller.
                Waited::Granted(turn) if matches!(turn.state(), HoldState::Lost(_)) => drop(turn),
                Waited::Granted(turn) => return Ok(turn),
                Waited::Failed(error) => return Err(error),
                Waited::Evicted => {}
                Waited::TimedOut => return Err(self.timed_out(request, started, self.core.now())),
            }
            self.check_time(request, started, deadline)?;
        }
    }

    /// A caller that does not wait keeps the same distance to its own process's last run as the others.
    async fn let_others_go_first(&self) {
        let now = self.core.now();
        if self.update_at(now, |state| state.is_held(now)) {
            return;
        }
        self.core.releases.settled(&self.target).await;
        loop {
            let now = self.core.clock_now();
            let until = self.lock().yields_until(now);
            let Some(until) = until else { return };
            sleep_until(&self.core, until).await;
        }
    }

    /// Whether the caller has time left to begin anew.
    fn check_time(&self, request: &Request, started: Moment, deadline: Option<Moment>) -> Result<(), Error> {
        self.core.check_open()?;
        let now = self.core.now();
        if deadline.is_some_and(|deadline| now >= deadline) {
            return Err(self.timed_out(request, started, now));
        }
        Ok(())
    }

    /// How a wait that ran out of time ended: by contention, or because the server did not answer.
    fn timed_out(&self, request: &Request, started: Moment, now: Moment) -> Error {
        let (silent_since, trouble) = self.update_at(now, |state| state.silence(now));
        let end = request.listened_until(started, now);
        match outage(&self.core.settings, trouble.as_ref(), silent_since, end) {
            Some(error) => error.into_error("waiting", &self.target),
            None if request.budget == Budget::Try => self.busy_error(0, None),
            None => Error::TimedOut {
                name: self.target.name.to_string(),
                waited: now.since(started),
            },
        }
    }

    fn busy_error(&self, member: usize, time_left: Option<Duration>) -> Error {
        Error::Busy {
            name: self.target.name_of(member).to_string(),
            time_left,
        }
    }

    fn refused(&self, busy: Busy) -> Error {
        self.busy_error(busy.member, busy.time_left.map(Duration::from_millis))
    }

    /// A caller goes away.
    fn leave(self: &Arc<Self>, waiter: &Arc<Waiter>) {
        let call = self.update(|state| state.leave(waiter));
        self.call(call);
    }

    /// Makes a grant a hold of this process; `None` if it came so late that it is worth nothing.
    fn install(&self, grant: Grant, now: Moment) -> Option<Arc<Hold>> {
        let hold = Arc::new(Hold::new(grant, now, Arc::clone(&self.core.meters)));
        if matches!(hold.state(now), HoldState::Lost(_)) {
            return None;
        }
        if let Some(replaced) = self.update(|state| state.install(&hold, now)) {
            replaced.lose(LossReason::GoneOnServer);
            self.core.renewal.remove(&replaced);
        }
        self.core.renewal.add(&hold);
        Some(hold)
    }

    // For a keeper that closes.

    /// Ends all waits.
    pub(crate) fn dismiss(&self) {
        self.update(QueueState::dismiss);
        self.changed.notify_one();
    }

    /// Whether an attempt is in flight that may yet be granted, or a release.
    pub(crate) fn is_in_flight(&self) -> bool {
        let state = self.lock();
        state.is_attempting() || state.is_releasing()
    }
}

impl Drop for WaitQueue {
    fn drop(&mut self) {
        self.core.queues.forget(&self.target, self.serial);
    }
}
