//! The data of the in-memory model of Redis: keys with values and expiries.
//!
//! The embedded engine owns a [`Keyspace`]. Its steps access it through a `Store` (`mod.rs`), which offers the
//! equivalents of Redis commands. Nothing here reads a clock. Each method is given the time of the current step.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::SortedSet;
use crate::backend::recipes::stored::MAX_MODE_LEN;
use crate::base::clock::Moment;
use crate::base::random::HashMap;

/// The time at which a step runs, as a local clock reading and as a server time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Now {
    /// The reading of the engine's clock. Keys expire by this clock.
    pub(crate) at: Moment,
    /// What `TIME` would return on Redis, in microseconds since 1970. The models use it where the scripts use `TIME`.
    pub(crate) server_time: u64,
}

impl Now {
    /// The server's time in milliseconds since 1970.
    pub(crate) fn milliseconds(self) -> i64 {
        i64::try_from(self.server_time / 1_000).unwrap_or(i64::MAX)
    }

    /// The moment `ttl` milliseconds from now.
    pub(crate) fn after(self, ttl: u64) -> Moment {
        self.at.plus(Duration::from_millis(ttl))
    }

    /// The milliseconds until a server time in milliseconds; 0 if it has passed.
    pub(crate) fn until(self, time: i64) -> u64 {
        u64::try_from(time.saturating_sub(self.milliseconds())).unwrap_or(0)
    }
}

/// The value of a key, by Redis type. As on Redis, a key is deleted when its collection loses its last element.
#[derive(Clone)]
#[cfg_attr(test, derive(Debug))]
pub(crate) enum Value {
    Text(String),
    Hash(BTreeMap<String, String>),
    /// A list, with its head first.
    List(VecDeque<String>),
    Scores(SortedSet),
}

impl Value {
    pub(crate) fn hash(pairs: &[(&str, &str)]) -> Self {
        let fields = pairs.iter().map(|&(field, value)| (field.to_owned(), value.to_owned()));
        Self::Hash(fields.collect())
    }

    /// Whether this is a collection without elements, which Redis would delete.
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Hash(fields) => fields.is_empty(),
            Self::List(items) => items.is_empty(),
            Self::Scores(scores) => scores.is_empty(),
            Self::Text(_) => false,
        }
    }

    /// Describes the value, so that a step can check that the key holds the right kind of object.
    ///
    /// The text is the Redis type, followed by the field `mode` if a hash has one: `"zset"`, `"hash"` or `"hash read"`.
    pub(crate) fn kind(&self) -> String {
        match self {
            Self::Text(_) => "string".to_owned(),
            Self::Hash(fields) => match fields.get("mode") {
                Some(mode) if mode.len() <= MAX_MODE_LEN => format!("hash {mode}"),
                // The mode is too long to be one of Lockkeeper's, so the hash is unrelated data and the mode is left
                // out. The trailing space stays, because a bare `"hash"` would be taken for a mutex.
                Some(_) => "hash ".to_owned(),
                None => "hash".to_owned(),
            },
            Self::List(_) => "list".to_owned(),
            Self::Scores(_) => "zset".to_owned(),
        }
    }
}

/// A key's value and its expiry, if it has one.
#[derive(Clone)]
pub(crate) struct KeyEntry {
    pub(crate) value: Value,
    pub(crate) expiry: Option<Moment>,
}

impl KeyEntry {
    fn is_live(&self, at: Moment) -> bool {
        self.expiry.is_none_or(|expiry| at < expiry)
    }

    /// The TTL in milliseconds, rounded up; `None` if the key has no expiry.
    pub(crate) fn time_left(&self, now: Now) -> Option<u64> {
        let left = self.expiry?.since(now.at);
        Some(u64::try_from(left.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
    }

    /// Raises the TTL to `ttl` milliseconds. A longer TTL is kept, and a key without expiry gets one.
    pub(crate) fn extend(&mut self, now: Now, ttl: u64) {
        let wanted = now.after(ttl);
        self.expiry = Some(self.expiry.map_or(wanted, |present| present.max(wanted)));
    }

    /// Lowers the TTL to `ttl` milliseconds. A shorter TTL is kept, and a key without expiry gets one.
    pub(crate) fn shorten(&mut self, now: Now, ttl: u64) {
        let longest = now.after(ttl);
        self.expiry = Some(self.expiry.map_or(longest, |present| present.min(longest)));
    }
}

/// All keys. An expired key is invisible at once, and is deleted later.
#[derive(Clone, Default)]
pub(crate) struct Keyspace {
    entries: HashMap<String, KeyEntry>,
    /// The size of the map at which `put` next *sweeps* it, that is, deletes all expired keys.
    ///
    /// It is twice the size after the previous sweep, so that only few calls pay for a pass over the map.
    sweep_at: usize,
}

/// Expired keys are not swept while there are fewer keys than this.
const MIN_KEYS_TO_SWEEP: usize = 1024;

impl Keyspace {
    pub(crate) fn get(&mut self, key: &str, now: Now) -> Option<&mut KeyEntry> {
        self.entries.get_mut(key).filter(|entry| entry.is_live(now.at))
    }

    pub(crate) fn put(&mut self, key: &str, value: Value, expiry: Option<Moment>, now: Now) {
        self.sweep(now);
        let entry = KeyEntry { value, expiry };
        if let Some(present) = self.entries.get_mut(key) {
            *present = entry;
        } else {
            self.entries.insert(key.to_owned(), entry);
        }
    }

    /// All keys that have not expired.
    pub(crate) fn keys(&self, at: Moment) -> Vec<String> {
        let keys = self.entries.iter().filter(|(_, entry)| entry.is_live(at));
        keys.map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.entries.remove(key);
    }

    /// Removes the expired keys whenever the number of keys has doubled, so that names that were used once do not pile
    /// up.
    fn sweep(&mut self, now: Now) {
        if self.entries.len() >= self.sweep_at.max(MIN_KEYS_TO_SWEEP) {
            self.remove_expired(now);
        }
    }

    pub(crate) fn remove_expired(&mut self, now: Now) {
        self.entries.retain(|_, entry| entry.is_live(now.at));
        self.sweep_at = self.entries.len() * 2;
    }

    /// All keys with their entries, including the expired ones that are not removed yet.
    #[cfg(test)]
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&String, &KeyEntry)> {
        self.entries.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> Now {
        Now {
            at: Moment::from_nanos(milliseconds * 1_000_000),
            server_time: milliseconds * 1000,
        }
    }

    fn text() -> Value {
        Value::Text("x".to_owned())
    }

    #[test]
    fn a_key_is_there_until_its_expiry_and_not_at_it() {
        let mut keyspace = Keyspace::default();
        keyspace.put("a", text(), Some(at(10).at), at(0));
        assert_eq!(keyspace.get("a", at(9)).unwrap().time_left(at(9)), Some(1));
        assert!(keyspace.get("a", at(10)).is_none());
    }

    #[test]
    fn a_ttl_is_rounded_up() {
        let entry = KeyEntry {
            value: text(),
            expiry: Some(Moment::from_nanos(1_000_001)),
        };
        assert_eq!(entry.time_left(at(0)), Some(2));
    }

    #[test]
    fn extend_never_shortens_and_shorten_never_extends() {
        let mut entry = KeyEntry {
            value: text(),
            expiry: Some(at(100).at),
        };

        entry.extend(at(10), 20);
        assert_eq!(entry.time_left(at(10)), Some(90));
        entry.extend(at(10), 200);
        assert_eq!(entry.time_left(at(10)), Some(200));

        entry.shorten(at(10), 50);
        assert_eq!(entry.time_left(at(10)), Some(50));
        entry.shorten(at(10), 80);
        assert_eq!(entry.time_left(at(10)), Some(50));
    }

    #[test]
    fn names_used_once_do_not_pile_up() {
        let mut keyspace = Keyspace::default();
        for step in 0..100_000 {
            let now = at(step);
            keyspace.put(&step.to_string(), text(), Some(at(step + 10).at), now);
        }
        assert!(
            keyspace.entries.len() <= MIN_KEYS_TO_SWEEP,
            "{}",
            keyspace.entries.len()
        );
    }
}
