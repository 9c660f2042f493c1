//! Describes the objects, so that the same services and engines can handle all kinds of them.
//!
//! - An [`ObjectSpec`] lists the properties of one kind of object, such as whether its waiters queue on the server.
//!   This file has a static spec for each kind.
//! - [`Support`] says how one engine implements that kind, which may differ from the spec.
//! - A [`Target`] is one particular object: a spec, a name, and the engine's support. Steps refer to their object by
//!   it.

use std::any::Any;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::OnceLock;

use super::total::LatestTotal;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::{Owner, OwnerSource};

/// The ordinary mutex, in Redisson's layout.
pub(crate) static MUTEX: ObjectSpec = ObjectSpec {
    local_callers: LocalCallers::HandOff,
    server_queue: ServerQueue::HandOff,
    ..ObjectSpec::new(ObjectKind::Mutex)
};
/// The ordinary mutex in the plain layout, which has no remote hand-off.
pub(crate) static PLAIN_MUTEX: ObjectSpec = ObjectSpec {
    layout: Layout::Plain,
    server_queue: ServerQueue::Tickets,
    ..MUTEX
};
/// The mutex that shares its fencing tokens with Redisson's `RFencedLock`.
///
/// It has no local hand-off, so each acquisition gets its token from the server.
pub(crate) static FENCED_MUTEX: ObjectSpec = ObjectSpec {
    local_callers: LocalCallers::OneHold,
    ..ObjectSpec::new(ObjectKind::RedissonFencedMutex)
};
/// The mutex that serves its callers in arrival order, also across processes.
pub(crate) static FAIR_MUTEX: ObjectSpec = ObjectSpec {
    local_callers: LocalCallers::Apart,
    server_queue: ServerQueue::InOrder,
    ..ObjectSpec::new(ObjectKind::FairMutex)
};
/// The mark of a job: the time of its last successful run. The job's lock is an ordinary mutex of the same name.
pub(crate) static JOB: ObjectSpec = ObjectSpec::new(ObjectKind::Job);
/// The read side of a read-write lock.
pub(crate) static READER: ObjectSpec = ObjectSpec {
    local_callers: LocalCallers::Together,
    ..ObjectSpec::new(ObjectKind::RwLock)
};
/// The write side of a read-write lock.
pub(crate) static WRITER: ObjectSpec = ObjectSpec {
    owner_ids: OwnerIds::Writer,
    ..ObjectSpec::new(ObjectKind::RwLock)
};
pub(crate) static SEMAPHORE: ObjectSpec = ObjectSpec {
    owner_ids: OwnerIds::Permits,
    local_callers: LocalCallers::Concurrent,
    ..ObjectSpec::new(ObjectKind::Semaphore)
};
pub(crate) static COUNTING_SEMAPHORE: ObjectSpec = ObjectSpec::new(ObjectKind::CountingSemaphore);
pub(crate) static ELECTION: ObjectSpec = ObjectSpec::new(ObjectKind::Election);
pub(crate) static LATCH: ObjectSpec = ObjectSpec::new(ObjectKind::Latch);
pub(crate) static BARRIER: ObjectSpec = ObjectSpec::new(ObjectKind::Barrier);

pub(crate) fn all_specs() -> impl Iterator<Item = &'static ObjectSpec> {
    let mutexes = [&MUTEX, &PLAIN_MUTEX, &FENCED_MUTEX, &FAIR_MUTEX];
    let locks = [&READER, &WRITER];
    let others = [&SEMAPHORE, &COUNTING_SEMAPHORE, &ELECTION, &LATCH, &BARRIER, &JOB];
    mutexes.into_iter().chain(locks).chain(others)
}

pub(crate) const fn mutex_in(layout: Layout) -> &'static ObjectSpec {
    match layout {
        Layout::Redisson => &MUTEX,
        Layout::Plain => &PLAIN_MUTEX,
    }
}

/// The properties of one kind of object. Code that depends on the kind reads them from here.
///
/// Each spec is a static, and two specs are equal only if they are the same static.
pub(crate) struct ObjectSpec {
    pub(crate) kind: ObjectKind,
    /// The stored format of a mutex, as the caller chose it. Other kinds of object have the default.
    pub(crate) layout: Layout,
    pub(crate) owner_ids: OwnerIds,
    pub(crate) local_callers: LocalCallers,
    pub(crate) server_queue: ServerQueue,
}

/// How a lock is stored on the server, which determines which libraries can share it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Layout {
    /// Redisson's hash format. Rust services and Java services using Redisson share the lock and wake each other's
    /// waiters.
    #[default]
    Redisson,
    /// A single string, as written by `SET name value NX PX ms`. It is compatible with rslock, redis-py's `Lock`,
    /// redsync, bsm/redislock, node-redlock and hand-written locks. Those publish nothing on release, so waiters also
    /// poll.
    Plain,
}

/// The format of an object's owner ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerIds {
    /// The keeper's UUID and a random number.
    Ordinary,
    /// An ordinary owner id with `:write` appended, which is how Redisson identifies a writer.
    Writer,
    /// One id per permit, concatenated.
    Permits,
}

impl OwnerIds {
    /// Creates an owner id of this form that was never used before. Only `Permits` uses the number of `permits`.
    pub(crate) fn next(self, source: &OwnerSource, permits: u32) -> Owner {
        match self {
            Self::Ordinary => source.next(),
            Self::Writer => source.next().writing(),
            Self::Permits => source.next_permits(permits),
        }
    }
}

/// How the callers of one process share an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalCallers {
    /// Each caller has its own hold. Callers do not wait for each other in the process, because the server orders them.
    /// So each waiting caller gets a private wait queue, in which it is alone.
    Apart,
    /// Readers, which all hold at once. Those that wait share one wait queue if they can share a ticket, and are
    /// otherwise `Apart`.
    Together,
    /// Each caller has its own hold. Waiting callers share one wait queue, and only the first of them sends requests.
    Queued,
    /// Like `Queued`, but many callers can hold at once. So the queue sends requests for several waiters at a time.
    Concurrent,
    /// The process has one hold at most. Its other callers wait for the end of that hold without asking the server.
    OneHold,
    /// Like `OneHold`, with local hand-off: the hold passes to the next caller without a request.
    HandOff,
}

/// How the server stores waiting callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerQueue {
    #[cfg_attr(
        not(feature = "__leases"),
        allow(dead_code, reason = "all other engines store their waiters")
    )]
    None,
    /// Each wait queue has a ticket, and acquires with a request of its own when its turn comes.
    Tickets,
    /// Each waiter has a queue entry and a channel of its own. The server serves the entries in order.
    InOrder,
    /// Each waiting process has one queue entry. A release hands the lock off to the first entry.
    HandOff,
    /// For stores with sessions: the first waiter of each wait queue has an entry in the store, which ends with the
    /// keeper's session. The engine watches the store, and wakes that waiter when its turn comes.
    ///
    /// No spec has this value. The engine sets it in its [`Support`].
    #[cfg_attr(not(feature = "__sessions"), allow(dead_code, reason = "no engine has sessions"))]
    Session,
}

impl ObjectSpec {
    /// A spec with the most common values. An object overrides the fields in which it differs.
    const fn new(kind: ObjectKind) -> Self {
        Self {
            kind,
            layout: Layout::Redisson,
            owner_ids: OwnerIds::Ordinary,
            local_callers: LocalCallers::Queued,
            server_queue: ServerQueue::Tickets,
        }
    }

    /// Whether the object's grants expire by themselves.
    ///
    /// Only the permits of a counting semaphore do not. If a caller gives up while its acquire is unanswered, the
    /// client must therefore return the permits, provided that they were granted. They have no owner, so only the
    /// stored result of the acquire shows that. Once that result has expired, the client cannot undo the grant.
    pub(crate) fn is_leased(&self) -> bool {
        self.kind != ObjectKind::CountingSemaphore
    }

    /// Whether other libraries may release the object without a signal, so that waiters must also poll. That is so for
    /// a mutex in the plain layout.
    pub(crate) fn may_be_released_without_signal(&self) -> bool {
        self.layout == Layout::Plain
    }
}

impl PartialEq for ObjectSpec {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for ObjectSpec {}

impl Hash for ObjectSpec {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Hashing the address would change the order of hash maps from run to run, and a simulation would not replay.
        self.kind.hash(state);
    }
}

impl fmt::Debug for ObjectSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for ObjectSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.layout == Layout::Plain {
            f.write_str("plain ")?;
        }
        write!(f, "{}", self.kind)
    }
}

/// How an engine supports one object. The services decide by these fields, and never ask which engine they have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Support {
    /// Why the engine cannot store the object, and what to use instead. `None` if the object is supported.
    pub(crate) unsupported: Option<&'static str>,
    /// How this engine stores waiters. It replaces the value in the spec.
    pub(crate) server_queue: ServerQueue,
    /// Only holds with the same number here may be renewed in one step.
    ///
    /// For example, a Redis cluster uses the name's slot, so that a slow shard does not delay the renewals on the
    /// others.
    pub(crate) renewal_group: u16,
}

impl Support {
    /// Full support: the engine does everything that the spec asks for.
    pub(crate) fn of(spec: &ObjectSpec) -> Self {
        Self {
            unsupported: None,
            server_queue: spec.server_queue,
            renewal_group: 0,
        }
    }
}

/// One particular object: its kind, its name, and how the engine supports it.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) spec: &'static ObjectSpec,
    pub(crate) name: Name,
    pub(crate) support: Support,
    pub(crate) latest_total: LatestTotal,
    /// The cache of [`derived`](Self::derived).
    derived: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl Target {
    pub(crate) fn new(spec: &'static ObjectSpec, name: Name) -> Self {
        Self {
            spec,
            support: Support::of(spec),
            latest_total: LatestTotal::default(),
            derived: OnceLock::new(),
            name,
        }
    }

    /// Whether a hold may pass from one local caller to the next without a request.
    pub(crate) fn hands_off_locally(&self) -> bool {
        self.spec.local_callers == LocalCallers::HandOff
    }

    /// Whether a release hands the lock to the next process in the server's queue.
    pub(crate) fn hands_off_remotely(&self) -> bool {
        self.support.server_queue == ServerQueue::HandOff
    }

    /// Whether the callers that want this many permits take turns in the ticket queue.
    ///
    /// A counting semaphore has no total, so a call for several permits may never be satisfied. In the queue, it would
    /// block all other processes.
    pub(crate) fn has_tickets_for(&self, permits: u32) -> bool {
        match self.support.server_queue {
            ServerQueue::Tickets => permits == 1 || self.spec.is_leased(),
            ServerQueue::None | ServerQueue::HandOff | ServerQueue::InOrder | ServerQueue::Session => false,
        }
    }

    /// Whether the callers that wait together enter with one ticket.
    pub(crate) fn shares_ticket(&self) -> bool {
        self.spec.local_callers == LocalCallers::Together && self.has_tickets_for(1)
    }

    /// Whether the server stores an entry for each single waiter, and wakes each on a channel of its own.
    ///
    /// That is so for the fair mutex, and on stores with sessions. It is not so for the ordinary mutex on Redis, whose
    /// queue entry stands for a whole process.
    pub(crate) fn wakes_each_waiter(&self) -> bool {
        matches!(self.support.server_queue, ServerQueue::InOrder | ServerQueue::Session)
    }

    /// Whether each caller has its own entry in an ordered queue on the server, as with a fair mutex on Redis.
    ///
    /// The first waiter of a process can then poll for the process's other waiters, because none of them can get the
    /// lock before it (`service/wait_queue/poll_order.rs`).
    pub(crate) fn queues_each_caller(&self) -> bool {
        self.support.server_queue == ServerQueue::InOrder
    }

    /// Whether holds and waiters end with a session of the engine.
    pub(crate) fn is_in_session(&self) -> bool {
        self.support.server_queue == ServerQueue::Session
    }

    /// Returns data that the engine derives from the name, such as its keys. The first call builds it with `derive`.
    ///
    /// A target belongs to one engine, which must always ask for the same type `T`.
    pub(crate) fn derived<T: Any + Send + Sync>(&self, derive: impl FnOnce() -> T) -> &T {
        let derived = self.derived.get_or_init(|| Box::new(derive()));
        derived.downcast_ref().expect("a target belongs to one engine")
    }
}
