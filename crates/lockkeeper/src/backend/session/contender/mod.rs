//! The task that looks after the entries of one owner id, from its first request until none of them is left.
//!
//! The servers expire only whole sessions, so an entry that is forgotten in a live session would block its name for
//! good. The task therefore finishes each request even if the caller is gone, ends the hold when its lease expires, and
//! retries a removal until it is certain.

mod entries;
mod waiting_session;

use std::future::pending;
use std::mem::take;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::SessionEngine;
use super::pool::SessionUse;
use super::snapshot::{Entry, TokenBlock};
use super::store::{SessionFuture, WatchEvent};
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::base::timeouts::Backoff;
use crate::base::timeouts::MIN_POLL_PAUSE;
use crate::base::lock;
use crate::engine::{Acquire, Acquired, Busy, Released, RemovalNotice, Renewed, StepError};

/// How long a repeated acquire gets the last result, without a request. This covers the retry after a signal.
const RESULT_TTL: Duration = Duration::from_millis(100);

/// How long a hold stays without a watch after its grant, or after a failure. Most holds end sooner, and save a read.
///
/// A short lease gets its watch at its first renewal instead.
const WATCH_DELAY: Duration = Duration::from_secs(1);

/// How many holders of one keeper start their watch at a time. A burst of them would otherwise delay the heartbeat.
pub(super) const MAX_HOLDER_CHECKS: usize = 16;

pub(super) type ReplySender<T> = oneshot::Sender<Result<T, StepError>>;

/// A step for a contender, with the channel for its reply.
#[derive(Debug)]
pub(super) enum ContenderStep {
    /// The reply comes with its [stamp](Contender::stamp).
    Acquire(ReplySender<(Acquired, u64)>),
    /// Reads the entries, and extends the lease if they still exist.
    Renew(Duration, ReplySender<Renewed>),
    Release(ReplySender<Released>),
}

/// The engine's access to a contender.
#[derive(Debug)]
pub(super) struct ContenderHandle {
    pub(super) steps: mpsc::UnboundedSender<ContenderStep>,
    pub(super) lease_end: Arc<LeaseEnd>,
}

/// When the lease of a hold ends. It is `None` while the owner id has no hold.
///
/// A background renewal only raises this time, because heartbeats keep the entries and a watch reports their removal.
/// It is no step, since a step would wait for the contender, and that may wait for a read on a silent connection.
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

    /// Ends the lease unless it lasts beyond `now`. Returns its end if it does.
    fn expire(&self, now: Moment) -> Option<Moment> {
        let mut end = lock(&self.0);
        *end = end.filter(|end| *end > now);
        *end
    }
}

#[derive(Debug)]
pub(super) enum Standing {
    /// Neither waiting nor holding. Any entries that are left must be removed.
    Idle,
    /// With `is_next`, the removal of the watched entry grants the lock.
    Waiting {
        busy: Busy,
        is_next: bool,
    },
    Holding(TokenBlock),
}

pub(super) struct Contender {
    pub(super) engine: Arc<SessionEngine>,
    pub(super) step: Acquire,
    /// The session of the entries.
    pub(super) session: SessionUse,
    /// Whether that session is [only for waiting](waiting_session).
    must_move: bool,
    pub(super) entries: Vec<Entry>,
    pub(super) watch: Option<SessionFuture<'static, WatchEvent>>,
    standing: Standing,
    /// When the servers last confirmed `standing`.
    confirmed: Moment,
    /// Whether a failed write may have left, or may still leave, other entries than `entries`.
    is_unresolved: bool,
    /// Whether a try was refused after its request had timed out. A repeat that is already queued gets that refusal.
    ///
    /// A refusal can need several round trips. If each repeat started anew, none might end within its time limit.
    has_unread_refusal: bool,
    /// When the entries are removed, unless `lease_end` is later by then.
    expires: Moment,
    lease_end: Arc<LeaseEnd>,
    /// When a holder without a watch reads its entries, and watches them.
    next_check: Moment,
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
        match engine.session(lease_of(&step)).await {
            Ok(session) => {
                let contender = Contender::new(&engine, &step, session, &lease_end);
                contender.serve(&mut steps).await;
            }
            Err(error) => match steps.try_recv() {
                Ok(ContenderStep::Acquire(reply)) => drop(reply.send(Err(error))),
                Ok(ContenderStep::Renew(.., reply)) => drop(reply.send(Ok(Renewed::Gone))),
                Ok(ContenderStep::Release(reply)) => drop(reply.send(Ok(Released::NotThere))),
                Err(_) => {}
            },
        }
        lease_end.set(None);
        // Steps are sent under this lock, so none is lost.
        let mut contenders = lock(&engine.contenders);
        if steps.is_empty() {
            contenders.remove(&(step.target.name.clone(), step.owner));
            return;
        }
    }
}

/// The lease that the caller has asked for.
const fn lease_of(step: &Acquire) -> Duration {
    Duration::from_millis(step.lease.saturating_sub(step.extra_ms))
}

impl Contender {
    fn new(engine: &Arc<SessionEngine>, step: &Acquire, session: SessionUse, lease_end: &Arc<LeaseEnd>) -> Self {
        Self {
            engine: Arc::clone(engine),
            step: step.clone(),
            session,
            must_move: false,
            entries: Vec::new(),
            watch: None,
            standing: Standing::Idle,
            confirmed: Moment::from_nanos(0),
            is_unresolved: false,
            has_unread_refusal: false,
            expires: Moment::MAX,
            lease_end: Arc::clone(lease_end),
            next_check: Moment::MAX,
            removal: Arc::default(),
        }
    }

    /// Runs until no entry is left in the session.
    async fn serve(mut self, steps: &mut mpsc::UnboundedReceiver<ContenderStep>) {
        let mut backoff = Backoff::new();
        let engine = Arc::clone(&self.engine);
        let mut session_lost = pin!(engine.session_lost.notified());
        loop {
            let left = self.expires.since(self.engine.now());
            let until_check = self.next_check.since(self.engine.now());
            let is_unwatched = self.watch.is_none() && matches!(self.standing, Standing::Holding(_));
            let watched = async {
                let Some(watch) = &mut self.watch else {
                    return pending().await;
                };
                watch.await
            };
            let check_slot = async {
                sleep(until_check).await;
                engine.holder_checks.acquire().await
            };
            tokio::select! {
                biased;
                Some(step) = steps.recv() => self.perform(step).await,
                event = watched => self.changed(event).await,
                () = &mut session_lost => session_lost.set(engine.session_lost.notified()),
                () = sleep(left), if self.expires < Moment::MAX => {
                    self.expires = self.lease_end.expire(self.engine.now()).unwrap_or(self.expires);
                    if self.expires <= self.engine.now() && self.leave().await.is_err() {
                        self.expires = self.engine.now().plus(backoff.next());
                    }
                }
                _slot = check_slot, if is_unwatched => {
                    drop(self.check_entries().await);
                    self.next_check = self.engine.now().plus(WATCH_DELAY);
                }
            }
            self.has_unread_refusal &= !steps.is_empty();
            if self.entries.is_empty() && !self.is_unresolved && !self.has_unread_refusal {
                return;
            }
            if !self.engine.is_alive(&*self.session) {
                if self.session.proof().is_gone() {
                    // The next heartbeat may be far off, and the holder must not wait for it.
                    self.removal.send();
                }
                return self.wake_waiter();
            }
            // Without a watch only the caller's next step moves a waiter on, and its future may never be polled again.
            if self.watch.is_none() && self.expires == Moment::MAX {
                self.expires = self.engine.now().plus(self.session.proof().timeout);
            }
        }
    }

    async fn perform(&mut self, step: ContenderStep) {
        match step {
            ContenderStep::Acquire(reply) if reply.is_closed() => {}
            ContenderStep::Acquire(reply) => {
                let unread = reply.send(self.acquire().await.map(|acquired| (acquired, self.stamp())));
                self.has_unread_refusal =
                    self.step.waiting.is_none() && matches!(unread, Err(Ok((Acquired::Busy(_), _))));
            }
            ContenderStep::Renew(.., reply) if reply.is_closed() => {}
            ContenderStep::Renew(lease, reply) => drop(reply.send(self.renew(lease).await)),
            ContenderStep::Release(reply) => drop(reply.send(self.release().await)),
        }
    }

    async fn acquire(&mut self) -> Result<Acquired, StepError> {
        let is_fresh = self.engine.now().since(self.confirmed) < RESULT_TTL;
        let is_known = match self.standing {
            Standing::Idle | Standing::Waiting { .. } if self.has_unread_refusal => true,
            Standing::Idle => false,
            Standing::Waiting { busy, .. } => is_fresh && self.watch.is_some() && busy.time_left.is_none(),
            Standing::Holding(_) => is_fresh || self.check_entries().await?,
        };
        if !is_known {
            self.contend().await?;
        }
        if matches!(self.standing, Standing::Holding(_)) && self.must_move {
            Box::pin(self.move_to_lease_session()).await?;
        }
        Ok(match &self.standing {
            Standing::Idle => {
                // A waiter whose grant has just vanished has no watch, so it must ask again at once.
                self.wake_waiter();
                Acquired::Busy(Busy::until(None))
            }
            Standing::Waiting { busy, .. } => Acquired::Busy(*busy),
            Standing::Holding(tokens) => {
                let since = self.engine.now();
                self.expires = since.plus(Duration::from_millis(self.step.lease));
                self.lease_end.raise(self.expires);
                Acquired::InSession {
                    first_token: tokens.first,
                    // A fixed lease is long enough for hand-offs only if the step has asked for them.
                    block: tokens.size.min(self.step.block),
                    since,
                    session: Arc::clone(self.session.proof()),
                    removal: Arc::clone(&self.removal),
                }
            }
        })
    }

    /// Asks the servers for the object. A waiter keeps its position if that only fails to read.
    async fn contend(&mut self) -> Result<(), StepError> {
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
            Some(from) => self.convert(&from).await,
            None if self.step.target.spec.kind == ObjectKind::Semaphore => self.acquire_permits().await,
            None => self.enqueue().await,
        }
    }

    /// Orders the waiters of a name as their entries are ordered. It is 0 unless a watch will wake this waiter.
    fn stamp(&self) -> u64 {
        let entry = self
            .entries
            .first()
            .filter(|_| self.is_queued() && self.watch.is_some());
        entry.map_or(0, |entry| entry.position.unsigned_abs() + 1)
    }

    /// Whether the owner id waits in the queue.
    pub(super) fn is_queued(&self) -> bool {
        matches!(self.standing, Standing::Waiting { .. }) && !self.entries.is_empty()
    }

    pub(super) fn set_standing(&mut self, standing: Standing) {
        if matches!(self.standing, Standing::Holding(_)) {
            take(&mut self.removal).send();
        }
        self.confirmed = self.engine.now();
        self.next_check = self.confirmed.plus(WATCH_DELAY.min(lease_of(&self.step) / 3));
        self.expires = match standing {
            Standing::Idle => {
                self.watch = None;
                self.confirmed
            }
            Standing::Waiting { .. } => Moment::MAX,
            Standing::Holding(_) => self.confirmed.plus(Duration::from_millis(self.step.lease)),
        };
        self.lease_end
            .set(matches!(standing, Standing::Holding(_)).then_some(self.expires));
        self.standing = standing;
    }

    /// Reacts to the end of the watch.
    async fn changed(&mut self, event: Result<WatchEvent, StepError>) {
        self.watch = None;
        let Standing::Waiting { is_next, .. } = self.standing else {
            match event {
                Ok(WatchEvent::FirstRemoved { .. }) => self.set_standing(Standing::Idle),
                Ok(WatchEvent::Changed) => self.next_check = self.engine.now(),
                Err(_) => self.next_check = self.engine.now().plus(WATCH_DELAY),
            }
            return;
        };
        match event {
            Ok(WatchEvent::FirstRemoved { revision, none_ahead }) if is_next || none_ahead => {
                let fixed = self.entries.first().and_then(|entry| entry.token);
                self.set_standing(Standing::Holding(
                    fixed.unwrap_or_else(|| self.session.tokens_at(revision)),
                ));
            }
            // If this fails, the waiter's own request reports why.
            Ok(_) => drop(self.contend().await),
            Err(_) => sleep(MIN_POLL_PAUSE).await,
        }
        self.wake_waiter();
    }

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

    /// Returns whether the entries of a hold still exist, and watches them from then on.
    async fn check_entries(&mut self) -> Result<bool, StepError> {
        let mut snapshot = self.read(false).await?;
        // Each new holder reads once, and in a burst later acquires wait behind those reads. The read after a failed
        // write must not count like this, or a store that cannot commit would seem busy for ever.
        self.engine.note_reply();
        if self.own_entries(&snapshot).len() < self.entries.len() {
            // A deposed primary still answers reads, and lacks the newest entries.
            snapshot = self.read(true).await?;
        }
        let own = self.own_entries(&snapshot);
        let found = own.len();
        self.watch = Some(self.session.watch(&snapshot, own));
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
        // The removal goes on after a failure, so the caller's retry may find nothing.
        let all_existed = self.leave().await.map_err(|error| StepError::possible(error.cause))?;
        Ok(Released::of((is_held && all_existed).then_some(0)))
    }
}
