//! Creates and finds the wait queues of a keeper, and shuts them down when it closes.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::Notify;

use super::WaitQueue;
use super::poll_order::PollOrder;
use super::state::QueueState;
use crate::base::name::Name;
use crate::engine::{MULTI_MUTEX, ObjectSpec, Released, Target};
use crate::error::LossReason;
use crate::service::hold::Hold;
use crate::service::{Core, lock};

/// The kind and name of an object, and the serial number of its queue.
type QueueKey = (&'static ObjectSpec, Name, u64);

/// The wait queues that are in use. A queue removes itself when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct QueueRegistry {
    queues: Mutex<HashMap<QueueKey, Weak<WaitQueue>>>,
    last_serial: AtomicU64,
}

impl QueueRegistry {
    pub(crate) fn all(&self) -> Vec<Arc<WaitQueue>> {
        lock(&self.queues).values().filter_map(Weak::upgrade).collect()
    }
}

impl Core {
    /// The shared queue of an object.
    pub(crate) fn queue(self: &Arc<Self>, spec: &'static ObjectSpec, name: Name) -> Arc<WaitQueue> {
        self.queue_at((spec, name.clone(), 0), || self.adapted(Target::new(spec, name)))
    }

    /// The shared queue of a multi mutex.
    pub(crate) fn queue_of_all(self: &Arc<Self>, names: BTreeSet<Name>) -> Arc<WaitQueue> {
        let names = Vec::from_iter(names);
        let joined = Name::joined(&names);
        let key = (&MULTI_MUTEX, joined.clone(), 0);
        self.queue_at(key, || self.adapted(Target::of_members(&MULTI_MUTEX, joined, names)))
    }

    /// A new queue for a single caller.
    pub(super) fn private_queue(self: &Arc<Self>, target: &Arc<Target>) -> Arc<WaitQueue> {
        let serial = self.queues.last_serial.fetch_add(1, Ordering::Relaxed) + 1;
        self.queue_at((target.spec, target.name.clone(), serial), || Arc::clone(target))
    }

    fn adapted(&self, mut target: Target) -> Arc<Target> {
        target.in_session = self.engine.has_sessions();
        Arc::new(target)
    }

    fn queue_at(self: &Arc<Self>, key: QueueKey, target: impl FnOnce() -> Arc<Target>) -> Arc<WaitQueue> {
        let (mut queues, serial) = (lock(&self.queues.queues), key.2);
        let entry = queues.entry(key).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let target = target();
            let queue = Arc::new(WaitQueue {
                core: Arc::clone(self),
                serial,
                state: Mutex::new(QueueState::new(Arc::clone(&target))),
                changed: Notify::new(),
                poll_order: PollOrder::default(),
                target,
            });
            *entry = Arc::downgrade(&queue);
            queue
        })
    }
}

impl Drop for WaitQueue {
    fn drop(&mut self) {
        let key = (self.target.spec, self.target.name.clone(), self.serial);
        let mut queues = lock(&self.core.queues.queues);
        // A new queue may already have replaced this one.
        if let Some(newer) = queues.remove(&key).filter(|entry| entry.strong_count() > 0) {
            queues.insert(key, newer);
        }
    }
}

impl WaitQueue {
    /// The shared queue of the object to which this private queue belongs.
    pub(super) fn shared(&self) -> Arc<Self> {
        self.core.queue(self.target.spec, self.target.name.clone())
    }

    /// Whether both queues belong to the same object of the same keeper.
    pub(crate) fn is_for_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.core, &other.core)
            && self.target.spec == other.target.spec
            && self.target.name == other.target.name
    }

    /// Fails all waiters because the keeper is closing.
    pub(crate) fn dismiss(self: &Arc<Self>) {
        self.update(QueueState::dismiss);
    }

    /// Marks all holds as lost and releases them in the background.
    ///
    /// Returns whether an attempt may still be granted, and whether a release was started or already in flight.
    pub(crate) fn release_all(self: &Arc<Self>, reason: &LossReason) -> (bool, bool) {
        let now = self.core.clock_now();
        let (holds, in_flight) = self.update(|state| (state.take_holds(now), state.in_flight()));
        for hold in &holds {
            hold.lose(reason.clone());
            self.core.renewal.remove(hold);
            self.release_in_background(hold);
        }
        in_flight
    }

    /// The holds, and the number of callers that are waiting for one.
    pub(crate) fn users(&self) -> (Vec<Arc<Hold>>, usize) {
        lock(&self.state).users()
    }

    /// Whether an attempt or a release is in flight.
    pub(crate) fn is_in_flight(&self) -> bool {
        lock(&self.state).in_flight() != (false, false)
    }

    /// Whether the last release found no hold, as when it only removed a waiter.
    pub(crate) fn had_nothing(&self) -> bool {
        lock(&self.state).last_release == Some(Some(Released::NotThere))
    }

    /// Whether the last release was refused, or got no reply before the lease expired.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        lock(&self.state).last_release == Some(None)
    }
}
