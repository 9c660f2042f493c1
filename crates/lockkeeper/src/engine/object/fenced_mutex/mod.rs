//! The mutex whose tokens are on Redisson's own token key, which never expires.

mod embedded;
mod redis;

use super::mutex::HASH;
use crate::base::kind::ObjectKind;
use crate::engine::spec::{LocalCallers, ObjectSpec};

pub(crate) static FENCED_MUTEX: ObjectSpec = ObjectSpec {
    kind: ObjectKind::FencedMutex,
    local_callers: LocalCallers::OneHold,
    not_on_quorum: Some(
        "Redisson's token would have to rise alike on all nodes; the tokens of a plain mutex rise from grant to grant",
    ),
    ..HASH
};

pub(super) struct FencedMutexSteps;
