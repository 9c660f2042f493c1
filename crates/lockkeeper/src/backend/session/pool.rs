//! The sessions of one keeper.
//!
//! The servers expire only whole sessions, so a hold needs a session whose timeout matches its lease. The pool thus has
//! one session for each lease in use, except that similar leases share one (`timeouts.rs`).
//!
//! A session is opened at its first use, and closed after it has been idle for a while. The pool has a *slot* for each
//! session, from the moment when opening begins. So concurrent callers with the same lease wait for the same attempt.
//!
//! Code that depends on a session holds a [`SessionUse`], which keeps the session from being idle. A use begins under
//! the pool's lock, and an idle session leaves the pool under the same lock. So no caller gets a session that is about
//! to close.

use std::mem::{replace, take};
use std::ops::Deref;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{OnceCell, SetOnce};

use super::snapshot::{Entry, Snapshot};
use super::store::{NameAccess, Session, SessionFuture, WatchEvent};
use super::timeouts::{SessionChoice, SessionTimeouts};
use super::{SessionEngine, timeouts};
use crate::base::SETUP_TARGET;
use crate::base::clock::{AtomicMoment, Clock, Moment};
use crate::base::lease::DEFAULT_LEASE;
use crate::base::{Locked, lock, task};
use crate::engine::{Cause, StepError};

/// How long a session stays open without a use.
const SESSION_IDLE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct SessionPool {
    /// The oldest is first.
    slots: Vec<Arc<SessionSlot>>,
    /// Whether the last attempt to open a session failed.
    is_failing: bool,
    /// Whether the keeper has warned that a session's timeout is longer than a lease that it serves. It warns only
    /// once.
    has_warned: bool,
}

/// A session that is open, or is being opened.
#[derive(Debug)]
pub(super) struct SessionSlot {
    /// The session timeout that the keeper has asked for. The servers may grant another.
    timeout: Duration,
    /// The result of the attempt to open the session. It is empty while that attempt runs.
    opened: SetOnce<Result<Arc<dyn Session>, StepError>>,
    /// Is set once the keeper has tried to store its process record (host, program and pid) in the session, with or
    /// without success. `SessionEngine::session` returns the session only after that.
    has_process_record: OnceCell<()>,
    /// The value that all current uses share. Its strong count is 0 while the session is not in use.
    users: Mutex<Weak<SlotUsers>>,
    /// When the last use ended.
    idle_since: AtomicMoment,
}

/// Shared by all uses of a slot. It is dropped with the last use, and then notes when the slot became idle.
#[derive(Debug)]
struct SlotUsers {
    slot: Arc<SessionSlot>,
    clock: Arc<dyn Clock>,
}

/// A reference to a session, which keeps the session from being closed as idle.
#[derive(Clone, Debug)]
pub(crate) struct SessionUse {
    pub(super) session: Arc<dyn Session>,
    users: Arc<SlotUsers>,
}

/// Access to the store for calls that add no entry, such as an inspection.
///
/// On ZooKeeper even such calls need a session, which this value then keeps from being closed as idle.
pub(super) struct AccessUse {
    pub(super) names: Arc<dyn NameAccess>,
    _session: Option<SessionUse>,
}

impl SessionPool {
    fn choose(&self, lease: Duration) -> SessionChoice {
        // The servers may grant another timeout than was asked for. For a session that is still being opened, assume
        // that they grant the requested one.
        let all = self.slots.iter().map(|slot| SessionTimeouts {
            asked: slot.timeout,
            granted: slot.session().map_or(slot.timeout, |session| session.proof().timeout),
        });
        timeouts::choose(all, lease)
    }
}

impl SessionSlot {
    fn session(&self) -> Option<&Arc<dyn Session>> {
        self.opened.get()?.as_ref().ok()
    }

    /// The time until the session may be closed as idle. While it is in use, this assumes that the use ends right now.
    pub(super) fn closes_in(&self, now: Moment) -> Duration {
        match lock(&self.users).strong_count() {
            0 => self.idle_since.get().plus(SESSION_IDLE_TIME).since(now),
            _ => SESSION_IDLE_TIME,
        }
    }
}

impl SlotUsers {
    /// Waits for the session. Callers that wait for the same attempt share its result.
    async fn opened(self: Arc<Self>) -> Result<SessionUse, StepError> {
        let session = self.slot.opened.wait().await.clone()?;
        Ok(SessionUse { session, users: self })
    }
}

impl Drop for SlotUsers {
    fn drop(&mut self) {
        self.slot.idle_since.raise(Moment::of(&*self.clock));
    }
}

impl SessionUse {
    /// Like [`Session::watch`].
    pub(super) fn watch(&self, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        Arc::clone(&self.session).watch(seen, entries)
    }
}

impl Deref for SessionUse {
    type Target = dyn Session;

    fn deref(&self) -> &Self::Target {
        &*self.session
    }
}

impl Deref for AccessUse {
    type Target = dyn NameAccess;

    fn deref(&self) -> &Self::Target {
        &*self.names
    }
}

impl SessionEngine {
    /// Returns the session for storing something with this lease, and opens it if necessary.
    pub(crate) async fn session(&self, lease: Duration) -> Result<SessionUse, StepError> {
        let session = self.use_slot(Some(lease))?.opened().await?;
        let timeout = session.proof().timeout;

        // The session's timeout can exceed the lease, for example if the servers allow no shorter one. That deserves a
        // warning, because a crashed holder's lock is freed only when the session expires.
        if timeout > timeouts::rounded(lease) && !replace(&mut lock(&self.pool).has_warned, true) {
            tracing::warn!(
                target: SETUP_TARGET,
                ?lease, ?timeout,
                "the session is longer than the lease"
            );
        }

        let has_process_record = &session.users.slot.has_process_record;
        has_process_record
            .get_or_init(|| self.write_process_record(&*session))
            .await;
        Ok(session)
    }

    /// Returns a session of any timeout: the oldest one, or a new one if the pool is empty.
    ///
    /// Always choosing the oldest keeps a watch and the read that follows it in the same session. Otherwise this could
    /// happen:
    ///
    /// 1. The watch reports a change through session A.
    /// 2. The read uses session B, whose server lags, and so misses that change.
    ///
    /// Within one session the read sees the change, because a session never goes back to an older state.
    pub(super) async fn any_session(&self) -> Result<SessionUse, StepError> {
        self.use_slot(None)?.opened().await
    }

    /// Returns a connection for calls that store nothing. It opens a session only if the store requires one for that.
    pub(super) async fn access(&self) -> Result<AccessUse, StepError> {
        if !self.closed.initialized()
            && let Some(names) = self.ensemble.without_session().await?
        {
            return Ok(AccessUse { names, _session: None });
        }

        let used = self.any_session().await?;
        Ok(AccessUse {
            names: Arc::clone(&used.session) as _,
            _session: Some(used),
        })
    }

    /// The sessions that are open now, without counting as a use. This suits optional clean-up, which should neither
    /// open a session nor keep one open.
    pub(super) fn open_sessions(&self) -> Vec<Arc<dyn Session>> {
        let pool = self.live_pool();
        pool.slots.iter().filter_map(|slot| slot.session()).cloned().collect()
    }

    /// Whether an acquire with this lease must first wait for its session to open. A call with a short timeout, such as
    /// a try, then gets extra time for that (`Engine::prepare`).
    ///
    /// It returns false if the last attempt to open a session failed. The next attempt will probably fail too, so the
    /// extra time would only delay the caller's error.
    pub(super) fn expects_opening(&self, lease: Duration) -> bool {
        let pool = self.live_pool();
        let is_open = match pool.choose(lease) {
            SessionChoice::Existing { index } => pool.slots[index].has_process_record.initialized(),
            SessionChoice::New { .. } => false,
        };
        !pool.is_failing && !is_open
    }

    /// Locks the pool, and takes the lost sessions out of it: those that have ended, or whose heartbeats have not
    /// succeeded in time.
    fn live_pool(&self) -> Locked<'_, SessionPool> {
        let mut pool = lock(&self.pool);
        pool.slots
            .retain(|slot| slot.session().is_none_or(|session| self.is_alive(&**session)));
        pool
    }

    /// Begins a use of the slot for `lease`, and adds that slot if necessary. Without a lease, it takes the oldest
    /// slot.
    fn use_slot(&self, lease: Option<Duration>) -> Result<Arc<SlotUsers>, StepError> {
        let pool = &mut *self.live_pool();
        if self.closed.initialized() {
            return Err(StepError::none(Cause::Closed));
        }

        let choice = match lease {
            Some(lease) => pool.choose(lease),
            None if pool.slots.is_empty() => SessionChoice::New { timeout: DEFAULT_LEASE },
            None => SessionChoice::Existing { index: 0 },
        };
        let slot = match choice {
            SessionChoice::Existing { index } => Arc::clone(&pool.slots[index]),
            SessionChoice::New { timeout } => self.add_slot(pool, timeout),
        };

        let mut known = lock(&slot.users);
        if let Some(users) = known.upgrade() {
            return Ok(users);
        }

        let users = Arc::new(SlotUsers {
            slot: Arc::clone(&slot),
            clock: Arc::clone(&self.clock),
        });
        *known = Arc::downgrade(&users);
        Ok(users)
    }

    fn add_slot(&self, pool: &mut SessionPool, timeout: Duration) -> Arc<SessionSlot> {
        let slot = Arc::new(SessionSlot {
            timeout,
            opened: SetOnce::new(),
            has_process_record: OnceCell::new(),
            users: Mutex::default(),
            idle_since: AtomicMoment::new(self.now()),
        });
        pool.slots.push(Arc::clone(&slot));
        task::spawn(&self.runtime, self.shared().run_slot(Arc::clone(&slot)));
        slot
    }

    /// Opens a session, and looks after it until it has ended.
    async fn run_slot(self: Arc<Self>, slot: Arc<SessionSlot>) {
        let opened = Arc::clone(&self.ensemble).open(slot.timeout).await;
        lock(&self.pool).is_failing = opened.is_err();
        match opened {
            Ok(session) => {
                // Callers give up once the servers have been silent for too long. Opening the session has shown that
                // the servers reply, so the silence starts anew.
                self.note_reply();
                self.refresh_after_opening(&*session).await;
                drop(slot.opened.set(Ok(Arc::clone(&session))));
                self.maintain(&slot, &*session).await;
            }
            Err(error) => {
                self.retire(&slot);
                // The waiting callers get this error for their own steps, such as an acquire. Those steps were never
                // sent, so the effect is `None`, even if the request for the session has reached the servers.
                drop(slot.opened.set(Err(StepError::none(error.cause))));
            }
        }
    }

    /// Takes a slot out of the pool, so that the next caller opens a new session.
    pub(super) fn retire(&self, slot: &SessionSlot) {
        self.retire_if(slot, || true);
    }

    /// Takes a slot out of the pool if `is_due` returns true, and returns that result. Both happen under the pool's
    /// lock, so no use can begin between the check and the removal.
    pub(super) fn retire_if(&self, slot: &SessionSlot, is_due: impl FnOnce() -> bool) -> bool {
        let mut pool = lock(&self.pool);
        let is_due = is_due();
        if is_due {
            pool.slots.retain(|other| !std::ptr::eq(&**other, slot));
        }
        is_due
    }

    /// Closes all sessions, and makes every later step fail. If the servers do not reply, the sessions expire by
    /// themselves.
    pub(super) async fn end_sessions(&self) {
        let end = || async {
            self.sweep_before_exit().await;
            let _ = self.closed.set(());
            let slots = take(&mut lock(&self.pool).slots);
            join_all(slots.iter().map(|slot| self.close_slot(slot))).await;
            self.ensemble.disconnect().await;
        };
        self.ended.get_or_init(end).await;
    }

    /// Ends a session, unless it has a hold that was left to expire. Such a session is left to expire too.
    async fn close_slot(&self, slot: &SessionSlot) {
        let Ok(session) = slot.opened.wait().await else { return };
        let proof = session.proof();
        let needed_until = proof.needed_until.get();
        if needed_until <= self.now() {
            return drop(session.close().await);
        }

        // The last heartbeat may have come before the hold.
        if proof.since().plus(proof.timeout) < needed_until {
            drop(session.touch().await);
        }
    }
}
