//! The mutex in the plain layout, as `SET name value NX PX ms` makes it: a string, the owner.

mod redis;

use super::mutex::{COOLDOWN_ON_QUORUM, HASH};
use crate::base::kind::ObjectKind;
use crate::engine::Layout;
use crate::engine::spec::{LocalCallers, ObjectSpec};

pub(crate) static PLAIN_MUTEX: ObjectSpec = ObjectSpec {
    kind: ObjectKind::Mutex,
    local_callers: LocalCallers::HandOff,
    ..PLAIN
};

pub(crate) static PLAIN_JOB_LOCK: ObjectSpec = ObjectSpec {
    kind: ObjectKind::JobLock,
    not_on_quorum: Some(COOLDOWN_ON_QUORUM),
    ..PLAIN
};

const PLAIN: ObjectSpec = ObjectSpec {
    layout: Layout::Plain,
    channel: |name| name.prefixed("lockkeeper_channel"),
    ..HASH
};

pub(super) struct PlainMutexSteps;
