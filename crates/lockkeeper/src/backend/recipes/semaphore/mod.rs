//! Redisson's expirable semaphore: a counter of available permits, and the ids of the held ones with their expiries.

mod embedded;
pub(crate) mod permits;
mod redis;

pub(crate) use self::permits::{add, has_expired};
pub(crate) use self::redis::{SEMAPHORE_LUA, SHARED_SCRIPTS};
use crate::base::kind::ObjectKind;
use crate::engine::spec::{ObjectSpec, OwnerIds};

pub(crate) static SEMAPHORE: ObjectSpec = ObjectSpec {
    owner_ids: OwnerIds::Permits,
    ..PERMITS
};

/// What both semaphores have in common.
pub(super) const PERMITS: ObjectSpec = ObjectSpec {
    not_on_quorum: Some("callers with different majorities could together hold more than its permits; use one server"),
    ..ObjectSpec::new(ObjectKind::Semaphore, |name| name.prefixed("redisson_sc"))
};

pub(super) struct SemaphoreSteps;
