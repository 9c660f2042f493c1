//! Several mutexes held together: all or none.

mod embedded;
mod redis;

use super::mutex::{HASH, MUTEX};
use crate::base::kind::ObjectKind;
use crate::engine::spec::ObjectSpec;

pub(crate) static MULTI_MUTEX: ObjectSpec = ObjectSpec {
    kind: ObjectKind::MultiMutex,
    member: Some(&MUTEX),
    not_on_quorum: None,
    ..HASH
};

pub(super) struct MultiMutexSteps;
