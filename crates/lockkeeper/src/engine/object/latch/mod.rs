//! Redisson's count-down latch: a number that is there only while it is above zero.

mod embedded;
mod redis;

use crate::base::kind::ObjectKind;
use crate::engine::Layout;
use crate::engine::spec::{LocalCallers, ObjectSpec, OwnerIds, ServerQueue};

pub(crate) static LATCH: ObjectSpec = ObjectSpec {
    kind: ObjectKind::Latch,
    mode: "",
    layout: Layout::Redisson,
    // Redisson adds braces whatever the name has.
    channel: |name| format!("redisson_countdownlatch__channel__{{{}}}", name.as_str()),
    owner_ids: OwnerIds::Plain,
    local_callers: LocalCallers::Apart,
    server_queue: ServerQueue::None,
    member: None,
    inspect: |_| None,
    not_on_quorum: Some(
        "a node that was away would go on with an old count, and majorities of different counts may differ; use one server",
    ),
};

/// What who waits for a latch is told beside its count: it was opened.
pub(crate) const LATCH_OPENED: i64 = 0;

/// It was removed.
pub(crate) const LATCH_REMOVED: i64 = -1;

/// It is gone, and no step of ours ended it.
pub(crate) const LATCH_GONE: i64 = -2;

/// How long it is remembered how a latch ended, in milliseconds: longer than a waiter goes without looking.
pub(crate) const LATCH_END_TTL: u64 = 10 * 60 * 1000;

pub(super) struct LatchSteps;
