//! Redisson's read-write lock.

mod embedded;
mod hash;
mod redis;
mod turns;

pub(crate) use self::hash::{are_too_many, hold_left};
pub(crate) use self::redis::READ_HOLDS;
pub(crate) use self::turns::waiting_writers;
use crate::base::kind::ObjectKind;
use crate::base::owner::is_writing;
use crate::engine::Layout;
use crate::engine::inspection::{Content, Facts, Holder, Inspection};
use crate::engine::spec::{LocalCallers, ObjectSpec, OwnerIds, ServerQueue};

/// One reader of many.
pub(crate) static READER: ObjectSpec = ObjectSpec { mode: "read", ..SIDE };

/// The writer.
pub(crate) static WRITER: ObjectSpec = ObjectSpec {
    mode: "write",
    owner_ids: OwnerIds::Writer,
    local_callers: LocalCallers::Queued,
    server_queue: ServerQueue::Notices,
    ..SIDE
};

const SIDE: ObjectSpec = ObjectSpec {
    kind: ObjectKind::RwLock,
    inspect,
    mode: "",
    layout: Layout::Redisson,
    channel: |name| name.prefixed("redisson_rwlock"),
    owner_ids: OwnerIds::Plain,
    local_callers: LocalCallers::Apart,
    server_queue: ServerQueue::None,
    member: None,
    not_on_quorum: Some(
        "the turns of its readers and writers would have to be the same on all nodes; use a plain mutex, or one server",
    ),
};

pub(super) struct RwLockSteps;

/// Its readers or its writer, and the writers that wait.
fn inspect(facts: &Facts) -> Option<Inspection> {
    let Content::Fields(fields) = &facts.content else {
        return None;
    };
    let is_written = facts.field("mode") == Some(WRITER.mode);
    let holders = fields.iter().filter(|(field, _)| *field != "mode");
    let holder = |(owner, holds): (&String, &String)| {
        let writes = is_written && is_writing(owner);
        let reads_for = facts.read_holds.get(owner).filter(|_| !writes).copied();
        Some(Holder {
            holds: holds.parse().ok()?,
            writes,
            // Each read hold expires on its own.
            ..Holder::new(owner.clone(), reads_for.unwrap_or(facts.time_left))
        })
    };
    Some(Inspection {
        layout: Some(Layout::Redisson),
        holders: holders.map(holder).collect::<Option<_>>()?,
        waiting: facts.writers.clone(),
        ..ObjectKind::RwLock.into()
    })
}
