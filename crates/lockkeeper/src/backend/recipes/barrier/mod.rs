//! The cyclic barrier. Redisson has none: the layout is ours.

mod embedded;
pub(crate) mod record;
#[cfg(feature = "redis")]
mod redis;

use std::collections::BTreeMap;

use crate::backend::recipes::stored::StoredKeys;
use crate::base::kind::ObjectKind;
use crate::engine::Inspection;

/// How long a broken barrier lasts, or one whose participants have died, in milliseconds.
pub(crate) const BARRIER_IDLE_TTL: u64 = 60 * 60 * 1000;

/// How many broken rounds a barrier records. Every round before those counts as broken.
const MAX_BROKEN_ROUNDS: usize = 32;

/// The seat of a participant that left before its arrive request ran. That request then finds a broken round.
const REVOKED_SEAT: &str = "0 0";

pub(super) struct BarrierSteps;

/// Reports the state and the participants; `None` if the hash is malformed.
pub(super) fn inspect(fields: &BTreeMap<String, String>, stored: &StoredKeys) -> Option<Inspection> {
    let parties = fields.get("parties")?.parse().ok()?;
    // An expired lease has broken the round, even if no step has recorded that yet.
    let has_expired_lease = stored
        .parties
        .iter()
        .any(|participant| participant.time_left.unwrap_or_default().is_zero());
    let broken = has_expired_lease || fields.contains_key("broken");
    let waiting = if broken { Vec::new() } else { stored.parties.clone() };
    let counts = [
        ("parties", parties),
        ("waiting", i64::try_from(waiting.len()).unwrap_or(i64::MAX)),
        ("broken", i64::from(broken)),
    ];
    let mut found = Inspection::from(ObjectKind::Barrier);
    found.waiting = waiting;
    found.counts.extend(counts);
    Some(found)
}
