//! Narrows a forced unlock to the one holder that an operator has chosen.

use lockkeeper::{Inspection, ObjectKind};

/// Whether the object has several holders, of which some may be healthy.
pub(crate) fn has_several_holders(found: &Inspection) -> bool {
    matches!(found.kind, Some(ObjectKind::RwLock | ObjectKind::Semaphore)) && found.holders.len() > 1
}

/// The inspection with only the holder that has this owner id or its hash. `None` unless exactly one has it.
pub(crate) fn with_only_holder(mut found: Inspection, id: &str) -> Option<Inspection> {
    // `show` prints both, as `ID [HASH]:`.
    let id = id.trim().trim_end_matches(':');
    let hash = id.rsplit('[').next().unwrap_or(id).trim_end_matches(']');
    let has_id = |holder: &lockkeeper::Holder| holder.owner == id || holder.owner_hash().eq_ignore_ascii_case(hash);
    if found.holders.iter().filter(|holder| has_id(holder)).count() != 1 {
        return None;
    }

    // A mutex with several holders is an application's hash, which the library recognises by that.
    if has_several_holders(&found) {
        found.holders.retain(has_id);
    }
    Some(found)
}
