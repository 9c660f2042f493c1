//! The cyclic barrier. Redisson has no such object, so the layout is Lockkeeper's own.
//!
//! Participants arrive at the barrier in *rounds*. A round *opens* when the configured number of them, the *parties*,
//! has arrived, and the next round then begins. A round *breaks* if a participant leaves early or its lease expires.
//! The barrier then stays broken until it is reset or expires.
//!
//! `embedded` explains what is stored, and has the steps in Rust. `record` is the barrier's hash, and `redis` builds
//! the calls of the Lua scripts.

mod embedded;
pub(crate) mod record;
#[cfg(feature = "redis")]
mod redis;

use std::collections::BTreeMap;

use crate::backend::recipes::stored::StoredKeys;
use crate::base::kind::ObjectKind;
use crate::engine::Inspection;

/// How long the keys of a broken or abandoned barrier stay after the last lease, in milliseconds.
pub(crate) const BARRIER_IDLE_TTL: u64 = 60 * 60 * 1000;

/// How many broken rounds a barrier remembers. All rounds before the remembered ones count as broken.
const MAX_BROKEN_ROUNDS: usize = 32;

/// The seat that is stored for a participant that leaves before its arrive request has run.
///
/// A seat is stored as `<round> <arrival index>`. The delayed request finds this one, and takes itself for a retry in
/// round 0, which counts as broken. So it does not add the participant to the current round.
const REVOKED_SEAT: &str = "0 0";

/// Implements the barrier's embedded steps and its script calls.
pub(super) struct BarrierSteps;

/// Describes a barrier for an inspection: its state and its participants. `None` if the hash is malformed.
pub(super) fn inspect(fields: &BTreeMap<String, String>, stored: &StoredKeys) -> Option<Inspection> {
    let parties = fields.get("parties")?.parse().ok()?;
    // An expired lease has broken the round, even if no step has recorded that yet.
    let has_expired_lease = stored
        .parties
        .iter()
        .any(|participant| participant.time_left.unwrap_or_default().is_zero());
    let broken = has_expired_lease || fields.contains_key("broken");
    let waiting = if broken { Vec::new() } else { stored.parties.clone() };
    let mut found = Inspection::from(ObjectKind::Barrier);
    found.waiting = waiting;
    found.counts.parties = Some(parties);
    found.counts.is_broken = broken;
    Some(found)
}
