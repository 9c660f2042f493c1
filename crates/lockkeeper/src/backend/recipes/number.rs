//! Reads the counter of a semaphore or latch, and checks which kind of object it belongs to.
//!
//! The semaphore, the counting semaphore and the latch all store a plain number under their name, as Redisson does. The
//! number alone does not show its kind, so a latch could count down the permits of a semaphore by mistake. Two other
//! keys prevent that:
//!
//! - If there are leased permits, the counter belongs to a semaphore.
//! - Otherwise the *kind record* decides. It is a key in which Lockkeeper writes the kind of the object.
//!
//! A counter that Redisson has created has no kind record, so all three objects accept it. But such a number may also
//! be the application's data, so a semaphore's declared total never replaces it. `number.lua` applies the same rules on
//! Redis.

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::{Store, wrong_kind};
use crate::backend::recipes::stored::{MAX_KIND_LEN, is_name, parse_counter};
use crate::base::kind::ObjectKind;
use crate::engine::{OwnerIds, StepError, Target};

/// TTL of the kind record in milliseconds, from the last time the counter was set, added to or counted down.
const KIND_RECORD_TTL: u64 = 24 * 60 * 60 * 1000;

/// TTL of a semaphore's kind record in milliseconds.
///
/// The declared total of an idle semaphore can change only while the record exists, so it outlasts the pause of a
/// monthly job. A permanent record would keep other objects from ever reusing the name.
const SEMAPHORE_RECORD_TTL: u64 = 40 * 24 * 60 * 60 * 1000;

pub(super) const NUMBER_LUA: LuaLibrary = library!("number.lua", KIND_RECORD_TTL, SEMAPHORE_RECORD_TTL, MAX_KIND_LEN);

/// Returns the counter, or `None` if there is none. Fails if the keys hold another kind of object.
pub(super) fn read_counter(store: &mut Store<'_>, target: &Target) -> Result<Option<i64>, StepError> {
    let exists = store.check_kind(target.key(), "string")?;
    let has_permits = store.check_kind(&target.permits_key(), "zset")?;
    let other = read_kind_record(store, target).filter(|known| known != target.spec.kind.name());

    // Only the semaphore with leased permits has owner ids of the form `Permits`.
    if has_permits && target.spec.owner_ids != OwnerIds::Permits {
        return Err(wrong_kind(other.as_deref().unwrap_or("permits")));
    }

    // A kind record without its counter is a leftover, and is ignored.
    if let Some(other) = other.filter(|_| exists && !has_permits) {
        return Err(wrong_kind(&other));
    }

    store
        .text(target.key())
        .map(|text| parse_counter(text).ok_or_else(|| wrong_kind("string")))
        .transpose()
}

/// The kind of object in the kind record, if there is one. In Lua, this is `kind_on_record`.
pub(crate) fn read_kind_record(store: &mut Store<'_>, target: &Target) -> Option<String> {
    let name = store.text(&target.kind_record_key())?;
    is_name(name).then(|| name.clone())
}

/// Writes the kind record. It expires no later than the counter. In Lua, this is `record_kind`.
pub(super) fn write_kind_record(store: &mut Store<'_>, target: &Target) {
    let longest = match target.spec.kind {
        ObjectKind::Semaphore => SEMAPHORE_RECORD_TTL,
        _ => KIND_RECORD_TTL,
    };
    let ttl = store.ttl(target.key()).unwrap_or(u64::MAX).min(longest);
    store.put_text(&target.kind_record_key(), target.spec.kind.name(), ttl);
}

/// Renews the kind record if it exists.
pub(super) fn refresh_kind(store: &mut Store<'_>, target: &Target) {
    if read_kind_record(store, target).is_some() {
        write_kind_record(store, target);
    }
}
