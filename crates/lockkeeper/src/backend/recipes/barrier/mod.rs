//! The cyclic barrier. Redisson has no such object, so the layout is Lockkeeper's own.
//!
//! A barrier blocks its participants until a fixed number of them has arrived. That number is called `parties`. The
//! current *round* then *opens*: all its participants stop waiting, and later arrivals join the next round.
//!
//! Each waiting participant renews a lease, which reveals a crash. A round *breaks* if a participant leaves early or
//! its lease expires. The barrier then stays broken until it is reset, or until its keys expire.
//!
//! `embedded` explains what is stored, and has the steps in Rust. The module `record` has the barrier's hash as a
//! struct, and `redis` builds the calls of the Lua scripts.

mod embedded;
pub(crate) mod record;
#[cfg(feature = "redis")]
mod redis;

use std::collections::BTreeMap;

use crate::backend::recipes::stored::StoredKeys;
use crate::base::kind::ObjectKind;
use crate::engine::Inspection;

/// How long a barrier's keys outlast the leases of its participants, in milliseconds.
///
/// If all participants crash or leave, the barrier is broken, and later callers must be able to see that. So its keys
/// expire only after this further time, and the name is then unused again.
pub(crate) const BARRIER_IDLE_TTL: u64 = 60 * 60 * 1000;

/// How many broken rounds a barrier remembers. All rounds before the remembered ones count as broken.
const MAX_BROKEN_ROUNDS: usize = 32;

/// A placeholder seat that keeps a delayed arrival from joining a round. Its format is `<round> <arrival index>`.
///
/// Suppose that a participant gives up while its request to arrive is still on its way, and that its request to leave
/// reaches the server first. The late arrival would then add a participant that has gone.
///
/// So a leave that finds no seat stores this one. The arrive script treats a participant that already has a seat as a
/// retry, and only reports the state of that seat's round. Here that is round 0, which always counts as broken.
const REVOKED_SEAT: &str = "0 0";

/// The message that makes the participants ask again. They ignore its value.
const ROUND_CHANGED: i64 = 0;

/// Implements the barrier's embedded steps and its script calls.
pub(super) struct BarrierSteps;

/// Describes a barrier for an inspection: its state and its participants. `None` if the hash is malformed.
pub(super) fn inspect(fields: &BTreeMap<String, String>, stored: &StoredKeys) -> Option<Inspection> {
    let parties = fields.get("parties")?.parse().ok()?;

    // An expired lease has broken the round, even if no step has stored the break yet.
    let has_expired_lease = stored
        .parties
        .iter()
        .any(|participant| participant.time_left.unwrap_or_default().is_zero());
    let broken = has_expired_lease || fields.contains_key("broken");
    let waiting = if broken { Vec::new() } else { stored.parties.clone() };

    let mut found = Inspection::of_kind(ObjectKind::Barrier);
    found.waiting = waiting;
    found.counts.parties = Some(parties);
    found.counts.is_broken = broken;
    Some(found)
}
