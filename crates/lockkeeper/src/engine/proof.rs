//! What a client knows about its session on etcd, ZooKeeper or PostgreSQL, and about the entries in it.
//!
//! On these stores a hold ends when its session expires, or when another client removes its entry. The engine learns of
//! both, and shares what it knows with the hold (`service/hold.rs`) through a [`SessionProof`] and a [`RemovalNotice`].

#![cfg_attr(not(feature = "__sessions"), expect(dead_code, reason = "no engine has sessions"))]

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::time::Duration;

use super::RenewalStatus;
use crate::base::clock::{AtomicMoment, Moment};

/// The time until which the servers are certain to keep a session. No hold in that session has a later deadline.
///
/// That time is `since` plus `timeout`. For example, with a timeout of 30 s, a confirmed heartbeat that was sent at
/// 12:00:00 proves the session until 12:00:30, however late its reply arrived.
#[derive(Debug)]
pub(crate) struct SessionProof {
    /// The session timeout that the servers granted.
    pub(crate) timeout: Duration,
    /// When the client sent the latest request that is known to have restarted the session's timeout. It is a `Moment`
    /// of the keeper's clock, in nanoseconds.
    since: AtomicU64,
    /// Whether the servers no longer have the session.
    is_gone: AtomicBool,
    /// Whether the client has given the session up, although the servers may still have it (see
    /// [`abandon`](Self::abandon)).
    is_abandoned: AtomicBool,
    /// When the last hold ends that was left to expire in this session. Closing the keeper must not end it earlier.
    pub(crate) needed_until: AtomicMoment,
    /// Why the heartbeats are failing, if they are.
    pub(crate) heartbeats: RenewalStatus,
}

impl SessionProof {
    pub(crate) fn new(timeout: Duration, since: Moment) -> Self {
        Self {
            timeout,
            since: AtomicU64::new(since.as_nanos()),
            is_gone: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            needed_until: AtomicMoment::default(),
            heartbeats: RenewalStatus::default(),
        }
    }

    /// The moment from which the timeout counts. It only moves forward.
    pub(crate) fn since(&self) -> Moment {
        Moment::from_nanos(self.since.load(Ordering::Acquire))
    }

    /// Notes that a request which was sent at `sent`, such as a heartbeat, has restarted the session's timeout.
    pub(crate) fn confirm(&self, sent: Moment) {
        if !self.is_abandoned.load(Ordering::Acquire) {
            self.since.fetch_max(sent.as_nanos(), Ordering::AcqRel);
        }
    }

    /// Makes [`confirm`](Self::confirm) ignore all later heartbeats.
    ///
    /// When [`time_left`](Self::time_left) reaches zero, the engine gives the session up, and stops removing its
    /// entries. If the late reply to a heartbeat made the session look usable again, further heartbeats would keep
    /// those entries alive, and they would block their names.
    ///
    /// `confirm` checks the flag and moves `since` in two steps. That is safe because `abandon` and `confirm` are both
    /// called on the keeper's thread.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    /// Notes that the servers no longer have the session.
    pub(crate) fn mark_gone(&self) {
        self.is_gone.store(true, Ordering::Release);
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    /// How much longer the servers are certain to keep the session.
    pub(crate) fn time_left(&self, now: Moment) -> Duration {
        if self.is_gone() {
            Duration::ZERO
        } else {
            self.since().plus(self.timeout).since(now)
        }
    }
}

/// Two proofs are equal only if they are the same value in memory, and so belong to the same session.
impl PartialEq for SessionProof {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for SessionProof {}

/// Tells a holder that another client has removed its entries, as a forced release does. Without the notice, the holder
/// would learn of the loss only at its next renewal.
///
/// The engine may send the notice before or after the holder has registered its receiver.
#[derive(Default)]
pub(crate) struct RemovalNotice {
    is_sent: AtomicBool,
    receiver: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl RemovalNotice {
    pub(crate) fn send(&self) {
        self.is_sent.store(true, Ordering::Relaxed);
        self.deliver();
    }

    /// Registers the callback for the notice. Only the first callback that is registered is kept.
    ///
    /// If the notice has already been sent, the callback runs at once. It may run more than once, for example if `send`
    /// runs at the same time.
    pub(crate) fn receive_with(&self, receiver: impl Fn() + Send + Sync + 'static) {
        self.receiver.get_or_init(|| Box::new(receiver));
        self.deliver();
    }

    fn deliver(&self) {
        // `send` and `receive_with` each write one field, and then read both here. If they run at the same time, each
        // could miss the other's write, and the notice would be lost. This fence makes at least one of them see both.
        fence(Ordering::SeqCst);
        if let (true, Some(receiver)) = (self.is_sent.load(Ordering::Relaxed), self.receiver.get()) {
            receiver();
        }
    }
}

impl fmt::Debug for RemovalNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RemovalNotice").field(&self.is_sent).finish()
    }
}

impl PartialEq for RemovalNotice {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for RemovalNotice {}
