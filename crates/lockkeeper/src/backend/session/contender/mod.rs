//! The *contender*: a background task that owns the entries of one owner id, from the first request to the last
//! removal.
//!
//! The servers expire only whole sessions. If an entry were forgotten, the heartbeats would keep it alive, and it would
//! block its name for as long as the session lasts. A caller may drop its future at any time, so it cannot be trusted
//! with its entries. The contender therefore:
//!
//! - finishes each request, even if the caller has gone;
//! - removes the entries of a hold when its lease expires without a renewal;
//! - retries a removal until the entries are certainly gone.
//!
//! The engine sends the contender the steps of its owner id through a channel. Between steps, a contender that waits
//! watches the entry ahead of its own. When the lock is granted, it signals the *waiter*, the caller's side of the
//! wait, which then retries its acquire step to collect the grant.
//!
//! The rules for acquiring are in `session/lock.rs` and `session/semaphore.rs`, as further methods of `Contender`.

mod entries;
mod transfer;
mod waiting_session;

use std::future::pending;
use std::mem::{replace, take};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::SessionEngine;
use super::deed::Deed;
use super::pool::SessionUse;
use super::snapshot::{Entry, TokenBlock};
use super::store::{Session, SessionFuture, WatchEvent};
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::base::lock;
use crate::base::timeouts::Backoff;
use crate::base::timeouts::MIN_POLL_PAUSE;
use crate::engine::{Acquire, Acquired, Busy, Released, RemovalNotice, Renewed, StepError};

/// For how long a retried acquire gets the last result from memory, without a request.
///
/// When a watch ends, the contender learns the result and signals the waiter. The waiter retries at once, and a request
/// for that retry would only fetch the same result again.
const RESULT_TTL: Duration = Duration::from_millis(100);

/// How long a holder waits before it starts to watch its own entries, after the grant or after a failed watch.
///
/// The watch shows when an operator frees the lock by force, but starting it costs a read. Most holds end before this
/// delay, and so save that read. If a third of the lease is shorter, the first watch starts after that time instead.
const WATCH_DELAY: Duration = Duration::from_secs(1);

/// How many holders of one keeper may start their watches at a time. A burst of such reads would delay the heartbeats.
pub(super) const MAX_HOLDER_CHECKS: usize = 16;

pub(in crate::backend) type ReplySender<T> = oneshot::Sender<Result<T, StepError>>;

/// A step for a contender, with the channel for its reply.
#[derive(Debug)]
pub(super) enum ContenderStep {
    /// Acquires the object or waits for it.
    Acquire(ReplySender<Acquired>),
    /// Reads the entries, and extends the lease if they still exist.
    Renew(Duration, ReplySender<Renewed>),
    Release(ReplySender<Released>),
    /// Detaches the hold. The reply is false if the contender has nothing left.
    Detach(Box<Acquire>, ReplySender<bool>),
}

/// The engine's access to a contender.
#[derive(Debug)]
pub(super) struct ContenderHandle {
    pub(super) steps: mpsc::UnboundedSender<ContenderStep>,
    pub(super) lease_end: Arc<LeaseEnd>,
}

/// When the lease of a hold ends, or `None` while the owner id has no hold. The engine and the contender share it.
///
/// The servers know only the session's timeout. The contender enforces the lease of each hold, by removing its entries
/// at this time.
///
/// The keeper's automatic renewal only raises this time. It needs no request, because heartbeats keep the entries
/// alive, and a watch reports their removal. The engine raises the time directly, since a step in the contender's
/// channel could be stuck behind a read on a silent connection.
#[derive(Debug, Default)]
pub(super) struct LeaseEnd(Mutex<Option<Moment>>);

impl LeaseEnd {
    /// Extends the lease, if there is a hold.
    pub(super) fn raise(&self, until: Moment) -> Renewed {
        let Some(end) = &mut *lock(&self.0) else {
            return Renewed::Gone;
        };
        *end = until.max(*end);
        Renewed::Held
    }

    fn set(&self, end: Option<Moment>) {
        *lock(&self.0) = end;
    }

    /// Ends the lease if it has run out at `now`. Returns when it will end, or `None` if there is no hold any more.
    fn expire(&self, now: Moment) -> Option<Moment> {
        let mut end = lock(&self.0);
        *end = end.filter(|end| *end > now);
        *end
    }
}

/// The state of a contender: whether its owner id holds the object, waits for it, or does neither.
#[derive(Debug)]
pub(super) enum Standing {
    /// Neither waiting nor holding. Any entries that are left must be removed.
    Idle,
    /// The object is busy. The contender has an entry in the queue, unless the caller will not wait.
    ///
    /// `is_next` means that only the watched entry is ahead. Its removal then grants the lock without another read.
    Waiting { busy: Busy, is_next: bool },
    /// The owner id holds the object, with these fencing tokens.
    Holding(TokenBlock),
}

/// The state of a contender's task, for as long as it has entries.
pub(super) struct Contender {
    pub(super) engine: Arc<SessionEngine>,
    /// The first acquire of the owner id. Later acquires are retries of it.
    pub(super) step: Acquire,
    /// The session of the entries.
    pub(super) session: SessionUse,
    /// Whether `session` is a shorter one [only for waiting](waiting_session). Before a grant is reported, the entries
    /// must then move to a session whose timeout matches the caller's lease.
    must_move: bool,
    /// The entries that the owner id is known to have on the servers.
    pub(super) entries: Vec<Entry>,
    /// The deed of a hold that was resumed.
    deed: Option<Deed>,
    /// The session to which a detach may have moved the entries.
    detaching_to: Option<Arc<dyn Session>>,
    /// The running watch. A waiter watches what it waits for, and a holder watches its own entries.
    pub(super) watch: Option<SessionFuture<'static, WatchEvent>>,
    standing: Standing,
    /// When the servers last confirmed `standing`.
    confirmed: Moment,
    /// Whether a write has failed with an unknown outcome. It may have added entries that `entries` lacks, or may still
    /// do so.
    is_unresolved: bool,
    /// Whether a try has a busy result that its caller has not received. This happens on a slow server:
    ///
    /// 1. The contender needs several round trips to find the lock busy.
    /// 2. Meanwhile the caller's step times out, and the caller puts a retry into the channel.
    /// 3. The contender finishes the first step, but the caller has stopped waiting for that reply.
    ///
    /// The retry then gets the busy result from memory. If it asked the servers again, it could time out in the same
    /// way.
    has_unread_busy: bool,
    /// When the contender will remove its entries.
    ///
    /// For a holder, this is the end of its lease. A renewal raises only `lease_end`, so `serve` checks that value
    /// again before it removes anything.
    expires: Option<Moment>,
    lease_end: Arc<LeaseEnd>,
    /// Whether the hold is one of many permits. Each read would list the others too, so the local holders share one.
    pub(super) is_in_crowd: bool,
    /// When a holder that has no watch will read its entries, and start to watch them.
    next_check: Moment,
    /// Tells the guard of the current hold that its entries are gone.
    removal: Arc<RemovalNotice>,
}

/// Performs the steps of one owner id in order, until it has neither steps nor entries.
pub(super) async fn run(
    engine: Arc<SessionEngine>,
    step: Acquire,
    lease_end: Arc<LeaseEnd>,
    mut steps: mpsc::UnboundedReceiver<ContenderStep>,
) {
    loop {
        match engine.session(step.own_lease()).await {
            Ok(session) => {
                let contender = Contender::new(&engine, &step, session, &lease_end);
                contender.serve(&mut steps).await;
            }
            // No session could be opened, so the owner id has no entries. Reply to the next step accordingly.
            Err(error) => match steps.try_recv() {
                Ok(ContenderStep::Acquire(reply)) => drop(reply.send(Err(error))),
                Ok(ContenderStep::Renew(.., reply)) => drop(reply.send(Ok(Renewed::Gone))),
                Ok(ContenderStep::Release(reply)) => drop(reply.send(Ok(Released::NotThere))),
                Ok(ContenderStep::Detach(.., reply)) => drop(reply.send(Ok(false))),
                Err(_) => {}
            },
        }
        lease_end.set(None);

        // The engine sends steps under this lock. So no step can arrive between the check and the removal of this
        // contender, and get lost.
        let mut contenders = lock(&engine.contenders);
        if steps.is_empty() {
            contenders.remove(&(step.target.name.clone(), step.owner));
            return;
        }
    }
}

impl Contender {
    fn new(engine: &Arc<SessionEngine>, step: &Acquire, session: SessionUse, lease_end: &Arc<LeaseEnd>) -> Self {
        Self {
            engine: Arc::clone(engine),
            step: step.clone(),
            session,
            must_move: false,
            entries: Vec::new(),
            deed: None,
            detaching_to: None,
            watch: None,
            standing: Standing::Idle,
            confirmed: engine.now(),
            is_unresolved: false,
            has_unread_busy: false,
            expires: None,
            lease_end: Arc::clone(lease_end),
            is_in_crowd: false,
            next_check: engine.now(),
            removal: Arc::default(),
        }
    }

    /// Handles steps, watch events and timers, until the owner id has no entries left or the session is lost.
    async fn serve(mut self, steps: &mut mpsc::UnboundedReceiver<ContenderStep>) {
        let mut backoff = Backoff::new();
        let engine = Arc::clone(&self.engine);
        let mut session_lost = pin!(engine.session_lost.notified());

        loop {
            let left = self.expires.map(|expires| expires.since(self.engine.now()));
            let until_check = self.next_check.since(self.engine.now());
            let is_holding = matches!(self.standing, Standing::Holding(_)) && self.detaching_to.is_none();
            let is_unwatched = is_holding && self.watch.is_none();
            let watched = async {
                let Some(watch) = &mut self.watch else {
                    return pending().await;
                };
                watch.await
            };
            let needs_slot = !self.is_in_crowd;
            let check_slot = async {
                sleep(until_check).await;
                OptionFuture::from(needs_slot.then(|| engine.holder_checks.acquire())).await
            };

            tokio::select! {
                biased;
                Some(step) = steps.recv() => self.perform(step).await,
                event = watched => self.changed(event).await,
                // Some session of the keeper was lost. The check below finds out whether it is this one.
                () = &mut session_lost => session_lost.set(engine.session_lost.notified()),
                () = sleep(left.unwrap_or_default()), if left.is_some() => {
                    // A renewal may have postponed the expiry. If not, remove the entries, and retry after a failure.
                    self.expires = self.lease_end.expire(self.engine.now()).or(self.expires);
                    if self.expires.is_some_and(|expires| expires <= self.engine.now()) && self.leave().await.is_err() {
                        self.expires = Some(self.engine.now().plus(backoff.next()));
                    }
                }
                // A holder starts its watch. `_slot` counts against `MAX_HOLDER_CHECKS` until the read is done.
                _slot = check_slot, if is_unwatched => {
                    drop(self.check_entries().await);
                    self.next_check = self.engine.now().plus(WATCH_DELAY);
                }
            }

            // Keep a missed busy reply only for a retry that is already in the channel.
            self.has_unread_busy &= !steps.is_empty();
            if self.is_finished() && !self.has_unread_busy {
                return;
            }

            if !self.engine.is_alive(&*self.session) {
                if self.session.proof().is_gone() {
                    // Tell the holder at once. Otherwise it would learn of the loss only at the next heartbeat.
                    self.removal.send();
                }
                return self.wake_waiter();
            }

            // After its watch has failed, a waiting contender does nothing until the next step. That step may never
            // come, because the caller's future may never be polled again, and the entry would then block the queue. So
            // remove the entry if no step comes within one session timeout.
            if self.watch.is_none() && self.expires.is_none() {
                self.expires = Some(self.engine.now().plus(self.session.proof().timeout));
            }
        }
    }

    async fn perform(&mut self, step: ContenderStep) {
        match step {
            // A closed channel means that the caller has stopped waiting for the reply.
            ContenderStep::Acquire(reply) if reply.is_closed() => {}
            ContenderStep::Acquire(reply) => {
                let unread = reply.send(self.acquire().await.map(|acquired| self.with_position(acquired)));
                // If the caller is gone, `send` returns the unsent result inside `Err`.
                self.has_unread_busy =
                    self.step.if_busy.entry.is_none() && matches!(unread, Err(Ok(Acquired::Busy(_))));
            }
            ContenderStep::Renew(.., reply) if reply.is_closed() => {}
            ContenderStep::Renew(lease, reply) => drop(reply.send(self.renew(lease).await)),
            ContenderStep::Release(reply) => drop(reply.send(self.release().await)),
            ContenderStep::Detach(.., reply) if reply.is_closed() => {}
            ContenderStep::Detach(step, reply) => drop(reply.send(Box::pin(self.detach(&step)).await)),
        }
    }

    /// Performs an acquire step. It asks the servers only if the last result is missing or may be out of date.
    async fn acquire(&mut self) -> Result<Acquired, StepError> {
        let is_fresh = self.engine.now().since(self.confirmed) < RESULT_TTL;
        let total = self.step.total();
        let has_new_total = replace(&mut self.step.total_permits, total) != total;

        let is_known = match self.standing {
            Standing::Idle | Standing::Waiting { .. } if self.has_unread_busy => true,
            Standing::Idle => false,
            Standing::Waiting { .. } if has_new_total => false,
            // A recent busy result is reused only if a watch will report any change. One with a `time_left` is not
            // reused, because that time has shrunk since.
            Standing::Waiting { busy, .. } => is_fresh && self.watch.is_some() && busy.time_left_ms.is_none(),
            Standing::Holding(_) => is_fresh || self.check_entries().await?,
        };

        match self.step.from.clone() {
            _ if is_known => {}
            Some(from) if from.is_detached() => Box::pin(self.resume(&from)).await?,
            _ => self.contend().await?,
        }
        if matches!(self.standing, Standing::Holding(_)) && self.must_move {
            Box::pin(self.move_to_lease_session()).await?;
        }

        Ok(match &self.standing {
            Standing::Idle => {
                // The lock was granted, but its entries were found to be gone, for example during the move above.
                // Report it as busy. No watch is left to wake the waiter, so signal it to retry at once.
                self.wake_waiter();
                Acquired::Busy(Busy::until(None))
            }
            Standing::Waiting { busy, .. } => Acquired::Busy(*busy),
            Standing::Holding(tokens) => {
                let since = self.engine.now();
                let expires = since.plus(Duration::from_millis(self.step.lease_ms));
                self.expires = Some(expires);
                self.lease_end.raise(expires);
                Acquired::InSession {
                    first_token: tokens.first,
                    // Never report more tokens than the step has asked for, because each token allows one more local
                    // hand-off. A fixed lease has extra time (`extra_ms`) only for the hand-offs that were planned, so
                    // the caller of a further one would get less than a full lease.
                    block: tokens.size.min(self.step.block),
                    since,
                    session: Arc::clone(self.session.proof()),
                    removal: Arc::clone(&self.removal),
                }
            }
        })
    }

    /// Asks the servers for the object, and updates the standing.
    ///
    /// What happens to the entries after an error depends on the case:
    ///
    /// - After a transient error, a queued waiter keeps its entry, and so its position.
    /// - Otherwise, if a write has an unknown outcome, the error is returned at once. The timer in `serve` removes the
    ///   entries later.
    /// - In all other cases, the entries are removed before the error is returned.
    async fn contend(&mut self) -> Result<(), StepError> {
        // First remove anything that an earlier attempt has left.
        if matches!(self.standing, Standing::Idle) {
            self.leave().await?;
        }

        self.watch = None;
        match self.request_in_short_session().await {
            Ok(standing) => self.set_standing(standing),
            Err(error) if error.is_transient() && self.is_queued() => return Err(error),
            Err(error) if self.is_unresolved => return Err(error),
            Err(error) => return self.leave().await.and(Err(error)),
        }
        Ok(())
    }

    /// Acquires the object or waits for it, in the present session.
    async fn request(&mut self) -> Result<Standing, StepError> {
        match self.step.from.clone() {
            // An upgrade or a downgrade of a read-write lock. `from` is the owner id of the hold that it replaces.
            Some(from) => self.convert(&from).await,
            None if self.step.target.spec.kind == ObjectKind::Semaphore => self.acquire_permits().await,
            None => self.enqueue().await,
        }
    }

    /// Tells a waiter its position, so that it can leave the polling to an earlier one (`wait_queue/poll_order.rs`).
    /// Without a watch to wake it, it must poll itself.
    fn with_position(&self, mut acquired: Acquired) -> Acquired {
        if let Acquired::Busy(busy) = &mut acquired
            && self.is_queued()
            && self.watch.is_some()
        {
            busy.position = Some(self.entries[0].position.unsigned_abs());
        }
        acquired
    }

    /// Whether the owner id waits in the queue.
    pub(super) fn is_queued(&self) -> bool {
        matches!(self.standing, Standing::Waiting { .. }) && !self.entries.is_empty()
    }

    /// Changes the standing, and resets the timers that depend on it. If that ends a hold, it tells the guard.
    pub(super) fn set_standing(&mut self, standing: Standing) {
        if matches!(self.standing, Standing::Holding(_)) {
            take(&mut self.removal).send();
        }

        self.confirmed = self.engine.now();
        self.next_check = self.confirmed.plus(WATCH_DELAY.min(self.step.own_lease() / 3));
        self.expires = match standing {
            Standing::Idle => {
                self.watch = None;
                Some(self.confirmed)
            }
            Standing::Waiting { .. } => None,
            Standing::Holding(_) => Some(self.confirmed.plus(Duration::from_millis(self.step.lease_ms))),
        };

        self.lease_end
            .set(self.expires.filter(|_| matches!(standing, Standing::Holding(_))));
        self.standing = standing;
    }

    /// Reacts to the end of the watch.
    async fn changed(&mut self, event: Result<WatchEvent, StepError>) {
        self.watch = None;

        // A holder watches its own entries, so a removal means that it has lost the hold.
        let Standing::Waiting { is_next, .. } = self.standing else {
            match event {
                Ok(WatchEvent::FirstRemoved { .. }) => self.set_standing(Standing::Idle),
                Ok(WatchEvent::Changed) => self.next_check = self.engine.now(),
                Err(_) => self.next_check = self.engine.now().plus(WATCH_DELAY),
            }
            return;
        };

        let granted = match event {
            Ok(WatchEvent::FirstRemoved { revision, none_ahead }) if is_next || none_ahead => {
                let fixed = self.entries.first().and_then(|entry| entry.token);
                fixed.or_else(|| revision.map(|revision| self.session.tokens_at(revision)))
            }
            _ => None,
        };

        match granted {
            Some(tokens) => self.set_standing(Standing::Holding(tokens)),
            // Something else has changed, so read the queue again. An error can be dropped. The waiter is woken below,
            // and its retry reports the error if that persists.
            None if event.is_ok() => drop(self.contend().await),
            None => sleep(MIN_POLL_PAUSE).await,
        }
        self.wake_waiter();
    }

    /// Signals the waiter of this owner id, so that it retries its acquire.
    fn wake_waiter(&self) {
        if let Some(waiter) = self.engine.waiter_signals.get(self.step.owner.as_str()) {
            waiter.message(None);
        }
    }

    async fn renew(&mut self, lease: Duration) -> Result<Renewed, StepError> {
        if !matches!(self.standing, Standing::Holding(_)) || !self.check_entries().await? {
            return Ok(Renewed::Gone);
        }
        Ok(self.lease_end.raise(self.engine.now().plus(lease)))
    }

    /// Returns whether all entries of the hold still exist, and starts to watch them.
    async fn check_entries(&mut self) -> Result<bool, StepError> {
        let mut snapshots = self.read_hold().await?;

        // Tell the services that the store has replied. In a burst, acquires wait behind the reads of many new holders.
        // If those reads did not count as replies, the store would look silent, and the acquires would time out.
        //
        // Not every read may count, so this call is not inside `read`. Each failed write is followed by a read too. If
        // that one counted, a store that serves reads but cannot write would never be reported as unreachable.
        self.engine.note_reply();

        if self.own_entries(&snapshots[0]).len() < self.entries.len() {
            // Confirm the loss with a durable read, one whose result no failover can undo. After a PostgreSQL failover,
            // the old primary still serves plain reads, although it lacks the newest entries.
            // Each holder of a crowd makes this read alone, so it needs the slot that the shared read did without.
            let engine = Arc::clone(&self.engine);
            let _slot = OptionFuture::from(self.is_in_crowd.then(|| engine.holder_checks.acquire())).await;
            snapshots = [self.read(self.reading().durable()).await?].into();
        }

        let own = self.own_entries(&snapshots[0]);
        let found = own.len();
        self.watch = Some(self.session.watch(&snapshots[0], own));
        if found < self.entries.len() {
            self.set_standing(Standing::Idle);
        }
        Ok(found >= self.entries.len())
    }

    async fn release(&mut self) -> Result<Released, StepError> {
        let is_held = matches!(self.standing, Standing::Holding(_));
        if is_held && self.step.target.spec.kind == ObjectKind::Semaphore {
            self.release_permits().await?;
        }

        // If the removal fails, the contender keeps retrying it in the background. The release may thus still take
        // effect, so the error must have the effect `Possible`.
        let all_existed = self.leave().await.map_err(|error| StepError::possible(error.cause))?;

        // `Some` reports that a hold was released, and `None` that there was none. The number counts the pub/sub
        // receivers of the release on Redis, and is always 0 here.
        Ok(Released::of((is_held && all_existed).then_some(0)))
    }
}
