//! Redisson's expirable semaphore: a number of permits, and beside it the ids of those that are held, each with its end.

mod embedded;
mod permits;
mod redis;

pub(crate) use self::permits::{add, available, has_ended, number, operate, tell};
pub(crate) use self::redis::{SHARED, operate_call, outcome, scripts_of_both};
use crate::base::kind::ObjectKind;
use crate::engine::Layout;
use crate::engine::spec::{LocalCallers, ObjectSpec, OwnerIds, ServerQueue};

pub(crate) static SEMAPHORE: ObjectSpec = ObjectSpec {
    kind: ObjectKind::Semaphore,
    owner_ids: OwnerIds::Permits,
    ..PERMITS
};

/// What both semaphores have in common.
pub(super) const PERMITS: ObjectSpec = ObjectSpec {
    kind: ObjectKind::Semaphore,
    mode: "",
    layout: Layout::Redisson,
    channel: |name| name.prefixed("redisson_sc"),
    owner_ids: OwnerIds::Plain,
    local_callers: LocalCallers::Queued,
    server_queue: ServerQueue::None,
    member: None,
    inspect: |_| None,
    not_on_quorum: Some("callers who each have another majority may together be more than its permits; use one server"),
};

pub(super) struct SemaphoreSteps;
