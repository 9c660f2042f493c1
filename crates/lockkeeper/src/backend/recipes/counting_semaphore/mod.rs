//! Redisson's plain semaphore: only a counter of available permits.

mod embedded;
mod redis;

use super::semaphore::PERMITS;
use crate::base::kind::ObjectKind;
use crate::engine::spec::ObjectSpec;

pub(crate) static COUNTING_SEMAPHORE: ObjectSpec = ObjectSpec {
    kind: ObjectKind::CountingSemaphore,
    ..PERMITS
};

pub(super) struct CountingSemaphoreSteps;
