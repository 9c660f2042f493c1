//! The mutex that serves callers of all processes in the order in which they came: Redisson's hash, and a queue of those who wait.

mod embedded;
mod redis;

pub(crate) use self::embedded::fair_queue;
use super::mutex::HASH;
use crate::base::kind::ObjectKind;
use crate::engine::spec::{LocalCallers, ObjectSpec, ServerQueue};

pub(crate) static FAIR_MUTEX: ObjectSpec = ObjectSpec {
    kind: ObjectKind::FairMutex,
    local_callers: LocalCallers::Apart,
    server_queue: ServerQueue::InOrder,
    not_on_quorum: Some("its queue would have to be the same on all nodes; use a plain mutex, or one server"),
    ..HASH
};

pub(super) struct FairMutexSteps;
