//! What a client knows about the life of its session, and of the entries in it.

#![cfg_attr(
    not(any(feature = "etcd", feature = "postgres", feature = "zookeeper")),
    expect(dead_code, reason = "no engine has sessions")
)]

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::time::Duration;

use super::RenewalRecord;
use crate::base::clock::Moment;

/// The proof that the servers keep a session until some time. It limits the deadline of every hold in that session.
#[derive(Debug)]
pub(crate) struct SessionProof {
    /// The session timeout that the servers granted.
    pub(crate) timeout: Duration,
    /// When the client sent the latest sign of life that is known to count.
    since: AtomicU64,
    is_gone: AtomicBool,
    is_abandoned: AtomicBool,
    pub(crate) heartbeats: RenewalRecord,
}

impl SessionProof {
    pub(crate) fn new(timeout: Duration, since: Moment) -> Self {
        Self {
            timeout,
            since: AtomicU64::new(since.as_nanos()),
            is_gone: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            heartbeats: RenewalRecord::default(),
        }
    }

    /// The moment from which the timeout counts. It only rises.
    pub(crate) fn since(&self) -> Moment {
        Moment::from_nanos(self.since.load(Ordering::Acquire))
    }

    /// Records a sign of life that was sent at `sent` and has restarted the timeout.
    pub(crate) fn confirm(&self, sent: Moment) {
        if !self.is_abandoned.load(Ordering::Acquire) {
            self.since.fetch_max(sent.as_nanos(), Ordering::AcqRel);
        }
    }

    /// Ignores all later signs of life. Like [`confirm`](Self::confirm), it is called on the keeper's thread.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    /// Records that the servers no longer have the session.
    pub(crate) fn mark_gone(&self) {
        self.is_gone.store(true, Ordering::Release);
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.load(Ordering::Acquire)
    }

    /// How long the servers keep the session at least.
    pub(crate) fn time_left(&self, now: Moment) -> Duration {
        if self.is_gone() {
            Duration::ZERO
        } else {
            self.since().plus(self.timeout).since(now)
        }
    }
}

impl PartialEq for SessionProof {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for SessionProof {}

/// Tells a holder that its entries were removed, without waiting for its next renewal.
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

    /// Calls `receiver` at least once after the removal, at once if that is past. Only the first receiver is kept.
    pub(crate) fn receive_with(&self, receiver: impl Fn() + Send + Sync + 'static) {
        self.receiver.get_or_init(|| Box::new(receiver));
        self.deliver();
    }

    fn deliver(&self) {
        // Of two threads that meet here, at least one sees the other's write.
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
