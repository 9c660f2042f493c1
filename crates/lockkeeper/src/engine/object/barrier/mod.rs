//! The cyclic barrier. Redisson has none: the layout is ours.

mod action;
mod embedded;
mod record;
mod redis;

use std::collections::BTreeMap;

pub use self::action::BarrierState;
pub(crate) use self::action::{BarrierAction, BarrierSeat, ParticipantState};
use crate::base::kind::ObjectKind;
use crate::engine::Layout;
use crate::engine::inspection::{Facts, Inspection};
use crate::engine::spec::{LocalCallers, ObjectSpec, OwnerIds, ServerQueue};

pub(crate) static BARRIER: ObjectSpec = ObjectSpec {
    kind: ObjectKind::Barrier,
    inspect,
    mode: "barrier",
    layout: Layout::Redisson,
    channel: |name| name.prefixed("lockkeeper_barrier_channel"),
    owner_ids: OwnerIds::Plain,
    local_callers: LocalCallers::Apart,
    server_queue: ServerQueue::None,
    member: None,
    not_on_quorum: Some(
        "a node that was away would go on with an old round, and majorities of different rounds may differ; use one server",
    ),
};

pub(super) struct BarrierSteps;

/// How it stands, and who waits; `None` if what is stored cannot be read.
fn inspect(facts: &Facts) -> Option<Inspection> {
    let parties = facts.field("parties")?.parse().ok()?;
    // One that died has broken it, though nobody has come to see.
    let some_died = facts
        .parties
        .iter()
        .any(|party| party.time_left.unwrap_or_default().is_zero());
    let broken = some_died || facts.field("broken").is_some();
    let waiting = if broken { Vec::new() } else { facts.parties.clone() };
    let counts = [
        ("parties", parties),
        ("waiting", i64::try_from(waiting.len()).unwrap_or(i64::MAX)),
        ("broken", i64::from(broken)),
    ];
    Some(Inspection {
        waiting,
        counts: BTreeMap::from(counts),
        ..ObjectKind::Barrier.into()
    })
}
