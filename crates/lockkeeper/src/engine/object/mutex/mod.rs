//! The mutex in Redisson's layout: a hash of one field, the owner. The job lock is the same, with a cooldown after each run.

mod cooldown;
mod embedded;
mod hand_off;
mod hold;
mod redis;

pub(crate) use self::embedded::{acquire, block, release, renew};
pub(crate) use self::hand_off::{note_outside, queued};
pub(crate) use self::hold::{Hold, force_release, free, hold, in_the_way, signal, take};
pub(crate) use self::redis::{OUTSIDE, freeing_scripts};
use crate::base::kind::ObjectKind;
use crate::engine::Layout;
use crate::engine::spec::{LocalCallers, ObjectSpec, OwnerIds, ServerQueue};

pub(crate) static MUTEX: ObjectSpec = ObjectSpec {
    kind: ObjectKind::Mutex,
    not_on_quorum: None,
    local_callers: LocalCallers::HandOff,
    server_queue: ServerQueue::HandOff,
    ..HASH
};

pub(crate) static JOB_LOCK: ObjectSpec = ObjectSpec {
    kind: ObjectKind::JobLock,
    not_on_quorum: Some(COOLDOWN_ON_QUORUM),
    ..HASH
};

pub(super) const COOLDOWN_ON_QUORUM: &str = "its cooldown would have to end at one moment on all nodes; use one server";

/// What the locks of Redisson's layout have in common.
pub(super) const HASH: ObjectSpec = ObjectSpec {
    kind: ObjectKind::Mutex,
    mode: "",
    layout: Layout::Redisson,
    channel: |name| name.prefixed("redisson_lock__channel"),
    owner_ids: OwnerIds::Plain,
    local_callers: LocalCallers::Queued,
    server_queue: ServerQueue::None,
    member: None,
    inspect: |_| None,
    not_on_quorum: None,
};

pub(super) struct MutexSteps;
