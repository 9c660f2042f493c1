//! The mutex that serves the callers of all processes in arrival order: Redisson's hash, and a queue of waiters.

mod embedded;
mod queue;
mod redis;

pub(crate) use self::queue::fair_queue;
use super::mutex::HASH;
use crate::base::kind::ObjectKind;
use crate::engine::spec::{LocalCallers, ObjectSpec, ServerQueue};

pub(crate) static FAIR_MUTEX: ObjectSpec = ObjectSpec {
    kind: ObjectKind::FairMutex,
    local_callers: LocalCallers::Apart,
    server_queue: ServerQueue::InOrder,
    not_on_quorum: Some("its queue would have to be the same on all nodes; use an ordinary mutex, or one server"),
    ..HASH
};

pub(super) struct FairMutexSteps;
