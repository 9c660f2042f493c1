//! The hash of a read-write lock and the keys of its read holds, as Redisson lays them out.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::owner::Owner;
use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::{Cause, StepError, Target};

/// How many read holds one step looks at. Each is a key of its own, and a hash may tell of any number.
const MOST_HOLDS: u64 = 1_000;

/// The lock as it was found.
#[derive(Clone)]
pub(crate) struct Lock {
    pub(crate) writes: bool,
    /// Every holder with its number of holds.
    pub(crate) holders: BTreeMap<String, u64>,
    pub(crate) time_left: Option<u64>,
}

impl Lock {
    pub(crate) fn holds(&self, owner: &Owner) -> bool {
        self.holders.contains_key(owner.as_str())
    }

    /// For how long others than one owner read. What a dead reader left in the hash does not count.
    pub(crate) fn read_by_others(&self, store: &mut Store<'_>, target: &Target, but: Option<&Owner>) -> Reading {
        let others = self
            .holders
            .iter()
            .filter(|(owner, _)| but.is_none_or(|but| but.as_str() != **owner));
        if self.holders.len() as u64 > MOST_HOLDS || are_too_many(others.clone().map(|(_, holds)| *holds)) {
            return Reading::Unknown;
        }
        others
            .filter_map(|(owner, holds)| hold_left(store, target, owner, *holds))
            .max()
            .map_or(Reading::Nobody, Reading::For)
    }
}

/// For how long somebody reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    Nobody,
    /// For so many milliseconds, if nothing is renewed.
    For(u64),
    /// There are more holds than one step looks at: some of them may live as long as the hash.
    Unknown,
}

/// Whether these are more read holds than one step looks at.
pub(crate) fn are_too_many(holds: impl Iterator<Item = u64>) -> bool {
    holds.fold(0, u64::saturating_add) > MOST_HOLDS
}

/// How long the longest of one owner's read holds has left; `None` if none lives.
pub(crate) fn hold_left(store: &mut Store<'_>, target: &Target, owner: &str, holds: u64) -> Option<u64> {
    let base = target.hold_key_base();
    let keys = (1..=holds).map(|number| format!("{base}{owner}:rwlock_timeout:{number}"));
    keys.filter_map(|key| store.left(&key)).max()
}

/// `None` if the lock is free; anything but a read-write lock is an error.
pub(crate) fn look(store: &mut Store<'_>, target: &Target) -> Result<Option<Lock>, StepError> {
    let now = store.now;
    let Some(entry) = store.get(target.name.as_str()) else {
        return Ok(None);
    };
    let wrong = |found: String| Err(StepError::none(Cause::WrongKind(found)));
    let fields = match &entry.value {
        Value::Hash(fields) => fields,
        other => return wrong(other.kind()),
    };
    let writes = match fields.get("mode").map(String::as_str) {
        Some("write") => true,
        Some("read") => false,
        _ => return wrong("hash".to_owned()),
    };
    let holders = fields.iter().filter(|(owner, _)| *owner != "mode");
    Ok(Some(Lock {
        writes,
        holders: holders
            .map(|(owner, holds)| (owner.clone(), number_of(holds)))
            .collect(),
        time_left: entry.time_left(now),
    }))
}

/// A number of holds; what is none counts for none.
fn number_of(holds: &str) -> u64 {
    if holds.is_empty() || !holds.bytes().all(|byte| byte.is_ascii_digit()) {
        return 0;
    }
    holds.parse().unwrap_or(u64::MAX)
}

pub(crate) fn mode(mode: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("mode".to_owned(), mode.to_owned())])
}

pub(crate) fn fields_of(store: &mut Store<'_>, target: &Target) -> BTreeMap<String, String> {
    match store.get(target.name.as_str()).map(|entry| &entry.value) {
        Some(Value::Hash(fields)) => fields.clone(),
        _ => BTreeMap::new(),
    }
}

/// Writes the hash, which lives for at least so long and for no less than it had.
pub(crate) fn put_fields(store: &mut Store<'_>, target: &Target, fields: BTreeMap<String, String>, life: u64) {
    let now = store.now;
    let key = target.name.as_str();
    match store.get(key) {
        Some(entry) => {
            entry.value = Value::Hash(fields);
            entry.live_for(now, life);
        }
        None => {
            store.put_for(key, Value::Hash(fields), life);
        }
    }
}

/// A writer has the hash for itself: whatever dead readers left in it is gone.
pub(crate) fn put_writer(store: &mut Store<'_>, target: &Target, owner: &Owner, lease: u64) {
    store.remove(target.name.as_str());
    let mut fields = mode("write");
    fields.insert(owner.as_str().to_owned(), "1".to_owned());
    put_fields(store, target, fields, lease);
}

pub(crate) fn remove_field(store: &mut Store<'_>, target: &Target, owner: &Owner) {
    if let Some(Value::Hash(fields)) = store.get(target.name.as_str()).map(|entry| &mut entry.value) {
        fields.remove(owner.as_str());
    }
}

pub(crate) fn put_mode(store: &mut Store<'_>, target: &Target, word: &str) {
    if let Some(Value::Hash(fields)) = store.get(target.name.as_str()).map(|entry| &mut entry.value) {
        fields.extend(mode(word));
    }
}

/// Lets the hash end with the longest of those who read, if that is known.
pub(crate) fn set_life(store: &mut Store<'_>, target: &Target, reading: Reading) {
    let now = store.now;
    if let Some(entry) = store.get(target.name.as_str())
        && let Reading::For(life) = reading
    {
        entry.expiry = Some(now.at.plus(Duration::from_millis(life)));
    }
}

pub(crate) fn put_for(store: &mut Store<'_>, key: &str, life: u64) {
    store.put_for(key, Value::Text("1".to_owned()), life);
}
