//! The mutex in Redisson's layout: a hash with one field, the owner id. A job lock's key lasts for its period.

mod embedded;
mod hand_off;
mod hold;
mod redis;

pub(crate) use self::embedded::{acquire, renew};
pub(crate) use self::hand_off::{
    HANDOFF_LUA, MUTEX_LUA, PLAIN_YIELD_RATIO, grant_remotely, queued, record_outside_waiter,
};
pub(crate) use self::hold::{HeldBy, busy, end_hold, held_by, release_without_handoff, signal, write_hold};
pub(crate) use self::redis::{ACQUIRE_BATCH, FORCE_RELEASE, RELEASE, RELEASE_BATCH, cooldown_call};
use crate::base::kind::ObjectKind;
use crate::engine::spec::{LocalCallers, ObjectSpec, ServerQueue};

pub(crate) static MUTEX: ObjectSpec = ObjectSpec {
    local_callers: LocalCallers::HandOff,
    server_queue: ServerQueue::HandOff,
    not_on_quorum: None,
    ..HASH
};

pub(crate) static JOB_LOCK: ObjectSpec = ObjectSpec {
    kind: ObjectKind::JobLock,
    not_on_quorum: Some(COOLDOWN_ON_QUORUM),
    ..HASH
};

pub(super) const COOLDOWN_ON_QUORUM: &str = "its cooldown would have to end at one moment on all nodes; use one server";

/// What the locks of Redisson's layout have in common.
pub(super) const HASH: ObjectSpec = ObjectSpec::new(ObjectKind::Mutex, |name| name.prefixed("redisson_lock__channel"));

pub(super) struct MutexSteps;
