//! Finds the wait queue of an object, so that all handles of one name use the same queue.
//!
//! Handles, guards and tasks own the queues. The registry only points to them, and a queue removes itself when its
//! last owner is gone. So a name that is no longer used takes no memory.

use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::Notify;

use super::WaitQueue;
use super::closing::WithdrawalFlush;
use super::poll_order::PollOrder;
use super::state::QueueState;
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::engine::{ObjectSpec, Target};
use crate::service::{Core, lock};

/// Identifies a wait queue within its keeper.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct QueueKey {
    spec: &'static ObjectSpec,
    name: Name,
    /// The number of the caller that has this queue to itself, or `None` for the queue that all callers share.
    pub(super) caller: Option<u64>,
}

impl QueueKey {
    const fn shared(spec: &'static ObjectSpec, name: Name) -> Self {
        Self {
            spec,
            name,
            caller: None,
        }
    }
}

/// The wait queues that are in use.
#[derive(Debug, Default)]
pub(crate) struct QueueRegistry {
    queues: Mutex<HashMap<QueueKey, Weak<WaitQueue>>>,
    /// The `caller` number for the next private queue.
    private_callers: AtomicU64,
}

impl QueueRegistry {
    pub(crate) fn all(&self) -> Vec<Arc<WaitQueue>> {
        lock(&self.queues).values().filter_map(Weak::upgrade).collect()
    }

    /// Returns the queue with this key. If there is none, creates it for `target`.
    fn find_or_create(core: &Arc<Core>, key: &QueueKey, target: impl FnOnce() -> Arc<Target>) -> Arc<WaitQueue> {
        let mut queues = lock(&core.queues.queues);
        let entry = queues.entry(key.clone()).or_default();
        if let Some(queue) = entry.upgrade() {
            return queue;
        }
        let target = target();
        let queue = Arc::new(WaitQueue {
            core: Arc::clone(core),
            key: key.clone(),
            state: Mutex::new(QueueState::new(Arc::clone(&target))),
            changed: Notify::new(),
            poll_order: PollOrder::default(),
            withdrawal: WithdrawalFlush::default(),
            target,
        });
        *entry = Arc::downgrade(&queue);
        queue
    }

    /// Forgets a dropped queue, unless a new queue has already taken its key.
    fn remove(&self, key: &QueueKey) {
        if let Entry::Occupied(entry) = lock(&self.queues).entry(key.clone())
            && entry.get().strong_count() == 0
        {
            entry.remove();
        }
    }
}

impl Core {
    /// The queue that all callers of an object share. A new queue's target is `adapted` to what the engine supports.
    pub(crate) fn queue(self: &Arc<Self>, spec: &'static ObjectSpec, name: Name) -> Arc<WaitQueue> {
        let key = QueueKey::shared(spec, name);
        QueueRegistry::find_or_create(self, &key, || self.adapted(Target::new(spec, key.name.clone())))
    }
}

impl WaitQueue {
    /// Creates a private queue for the same object, which only one caller uses.
    ///
    /// Each waiting reader of a read-write lock gets one, and so does each waiter of a fair mutex. The server orders
    /// those callers, so they must not wait for each other in this process.
    pub(super) fn private(&self) -> Arc<Self> {
        let key = QueueKey {
            caller: Some(self.core.queues.private_callers.fetch_add(1, Ordering::Relaxed)),
            ..self.key.clone()
        };
        QueueRegistry::find_or_create(&self.core, &key, || Arc::clone(&self.target))
    }

    /// The shared queue of the same object.
    pub(super) fn shared(&self) -> Arc<Self> {
        let key = QueueKey::shared(self.key.spec, self.key.name.clone());
        QueueRegistry::find_or_create(&self.core, &key, || Arc::clone(&self.target))
    }

    /// Whether both queues belong to the same object of the same keeper.
    pub(crate) fn is_for_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.core, &other.core) && self.key.spec == other.key.spec && self.key.name == other.key.name
    }
}

impl Drop for WaitQueue {
    fn drop(&mut self) {
        self.core.queues.remove(&self.key);
    }
}
