//! Reads the holders of a read-write lock for the embedded steps. `shared.lua` does the same for the scripts.
//!
//! The lock is a hash. Its field `mode` says whether it is held for reading or for writing. Each other field is the
//! owner id of a holder, and its value is that owner's number of holds. Only Redisson's re-entrant holders have more
//! than one.
//!
//! Each read hold has a lease of its own, but a field of a hash cannot expire by itself. So each read hold also has a
//! separate key, whose TTL is its lease. An owner with two holds has two such keys, which end in `<owner
//! id>:rwlock_timeout:1` and `:2`. Once all its keys have expired, a reader does not hold the lock, even if its field
//! is still there. In read mode, the hash lasts at least as long as each read hold.

use std::iter::from_fn;
use std::ops::Bound;

use crate::backend::recipes::store::{Store, Value, wrong_kind};
use crate::backend::recipes::stored::{READ_MODE, WRITE_MODE, is_digits};
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::engine::{StepError, Target};

/// The maximum number of read holds that one step examines.
///
/// A step reads one key for each hold, and any client can write a huge number of holds into the hash. Without a limit,
/// one script could then block the server for a long time.
pub(super) const MAX_READ_HOLDS: u64 = 1_000;

/// With more readers than this, a script stops at the first live hold that it finds.
///
/// A release then does not know the longest hold, so it leaves the hash's TTL as it is.
pub(super) const FEW_READERS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadHolds {
    AllExpired,
    Live {
        longest_ttl: u64,
    },
    /// There are too many to examine, so they count as held until the hash expires.
    TooMany,
}

/// What a step first reads of a held lock.
pub(super) struct RwLockHash {
    /// Whether the lock is in write mode.
    pub(super) writes: bool,
    /// The TTL of the hash in milliseconds.
    pub(super) time_left: Option<u64>,
}

/// Whether the hash has a field for this owner. It does not check whether the owner's read holds have expired.
pub(super) fn has_field(store: &mut Store<'_>, target: &Target, owner: &Owner) -> bool {
    let fields = store.hash(target.key());
    fields.is_some_and(|fields| fields.contains_key(owner.as_str()))
}

/// The number of owners that have a field.
pub(super) fn count_holders(store: &mut Store<'_>, target: &Target) -> usize {
    store.hash(target.key()).map_or(0, |fields| fields.len() - 1)
}

/// Examines the read holds.
///
/// The holds of the owner `except` are ignored. For example, a reader that wants to become the writer asks only about
/// the other readers.
pub(super) fn read_holds(store: &mut Store<'_>, target: &Target, except: Option<&Owner>) -> ReadHolds {
    let longest = reader_ttls(store, target, except).try_fold(0, |longest, (_, ttl)| Some(ttl?.max(longest)));
    match longest {
        None => ReadHolds::TooMany,
        Some(0) => ReadHolds::AllExpired,
        Some(longest_ttl) => ReadHolds::Live { longest_ttl },
    }
}

/// Whether [`read_holds`] would find any that count as held. It stops at the first.
pub(super) fn has_live_reader(store: &mut Store<'_>, target: &Target, except: Option<&Owner>) -> bool {
    reader_ttls(store, target, except).any(|(_, ttl)| ttl != Some(0))
}

/// Reads one holder after the other, each with its [`reader_ttl`]. That is `None` once there are too many to examine.
fn reader_ttls(
    store: &mut Store<'_>,
    target: &Target,
    except: Option<&Owner>,
) -> impl Iterator<Item = (String, Option<u64>)> {
    let has_few_holders = count_holders(store, target) as u64 <= MAX_READ_HOLDS;
    let mut examined = 0_u64;
    let mut after = Bound::Unbounded;

    from_fn(move || {
        let mut rest = store.hash(target.key())?.range((after.clone(), Bound::Unbounded));
        let (owner, holds) =
            rest.find(|(field, _)| *field != "mode" && Some(field.as_str()) != except.map(Owner::as_str))?;
        let (owner, holds) = (owner.clone(), parse_holds(holds));
        after = Bound::Excluded(owner.clone());

        examined = examined.saturating_add(holds);
        let ttl = (has_few_holders && examined <= MAX_READ_HOLDS).then(|| reader_ttl(store, target, &owner, holds));
        Some((owner, ttl))
    })
}

/// Any client can have written this value. A number too large for `u64` counts as `u64::MAX`. Any text that is not made
/// of digits counts as 0.
fn parse_holds(text: &str) -> u64 {
    if is_digits(text) {
        text.parse().unwrap_or(u64::MAX)
    } else {
        0
    }
}

/// The longest TTL of one owner's read holds, or 0 if all have expired.
fn reader_ttl(store: &mut Store<'_>, target: &Target, owner: &str, holds: u64) -> u64 {
    let base = target.hold_key_prefix();
    let keys = (1..=holds).map(|number| format!("{base}{owner}:rwlock_timeout:{number}"));
    keys.filter_map(|key| store.ttl(&key)).max().unwrap_or(0)
}

/// For each holder, the longest TTL of its read holds. An inspection reports these.
///
/// The result is empty if there are too many holds to examine.
pub(crate) fn read_hold_ttls(store: &mut Store<'_>, target: &Target) -> HashMap<String, Option<u64>> {
    if !matches!(load_hash(store, target), Ok(Some(_))) {
        return HashMap::default();
    }

    let ttls = reader_ttls(store, target, None).map(|(owner, ttl)| ttl.is_some().then_some((owner, ttl)));
    ttls.collect::<Option<_>>().unwrap_or_default()
}

/// Reads the lock's hash. Returns `None` if the lock is free, and fails if the key is not a read-write lock.
pub(super) fn load_hash(store: &mut Store<'_>, target: &Target) -> Result<Option<RwLockHash>, StepError> {
    let fields = match store.get(target.key()).map(|entry| &entry.value) {
        None => return Ok(None),
        Some(Value::Hash(fields)) => fields,
        Some(other) => return Err(wrong_kind(&other.kind())),
    };
    let writes = match fields.get("mode").map(String::as_str) {
        Some(WRITE_MODE) => true,
        Some(READ_MODE) => false,
        _ => return Err(wrong_kind("hash")),
    };

    Ok(Some(RwLockHash {
        writes,
        time_left: store.ttl(target.key()),
    }))
}
