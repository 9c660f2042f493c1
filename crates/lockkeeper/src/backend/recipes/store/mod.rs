//! An in-memory model of Redis, on which the objects perform their embedded steps.
//!
//! A [`Store`] is to an embedded step what the server is to a Lua script. It has strings, hashes, lists and sorted sets
//! with TTLs, and it can publish messages. The engine creates one for each step, and time stands still during that
//! step.
//!
//! `keyspace` holds the data, and `token` implements the fencing tokens on top of it.

pub(crate) mod keyspace;
mod sorted_set;
pub(crate) mod token;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use self::keyspace::{KeyEntry, Keyspace};
pub(crate) use self::keyspace::{Now, Value};
pub(crate) use self::sorted_set::SortedSet;
use super::stored::kind_of_found;
use crate::backend::recipes::message::Message;
use crate::engine::{Cause, SignalTable, StepError};

/// The view of one step on the data: the keys at one moment, and the messages to publish. TTLs are in milliseconds.
pub(crate) struct Store<'a> {
    keyspace: &'a mut Keyspace,
    pub(crate) now: Now,
    /// The current subscriptions, from which `publish` counts its receivers.
    signals: &'a [Arc<SignalTable>],
    /// The messages that the step has published, each with its channel.
    ///
    /// The engine delivers them after the step.
    pub(crate) outbox: Vec<(String, Message)>,
    /// Whether a free object may be kept for certain waiters. See `EmbeddedEngine::disable_timed_turns`.
    pub(crate) has_timed_turns: bool,
}

impl<'a> Store<'a> {
    pub(crate) fn new(
        keyspace: &'a mut Keyspace,
        now: Now,
        signals: &'a [Arc<SignalTable>],
        has_timed_turns: bool,
    ) -> Self {
        Self {
            keyspace,
            now,
            signals,
            outbox: Vec::new(),
            has_timed_turns,
        }
    }

    pub(crate) fn get(&mut self, key: &str) -> Option<&mut KeyEntry> {
        self.keyspace.get(key, self.now)
    }

    /// The string under a key.
    ///
    /// Like `hash`, `list` and `scores`, it returns `None` for a key of another type, where Redis would reply
    /// `WRONGTYPE`. Use `check_kind` to tell that from a missing key.
    pub(crate) fn text(&mut self, key: &str) -> Option<&mut String> {
        match &mut self.get(key)?.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn hash(&mut self, key: &str) -> Option<&mut BTreeMap<String, String>> {
        match &mut self.get(key)?.value {
            Value::Hash(fields) => Some(fields),
            _ => None,
        }
    }

    pub(crate) fn list(&mut self, key: &str) -> Option<&mut VecDeque<String>> {
        match &mut self.get(key)?.value {
            Value::List(items) => Some(items),
            _ => None,
        }
    }

    pub(crate) fn scores(&mut self, key: &str) -> Option<&mut SortedSet> {
        match &mut self.get(key)?.value {
            Value::Scores(scores) => Some(scores),
            _ => None,
        }
    }

    /// The string under a key as an integer, if it is one.
    pub(crate) fn number(&mut self, key: &str) -> Option<i64> {
        self.text(key)?.parse().ok()
    }

    /// The scores and members of a sorted set, lowest score first.
    pub(crate) fn sorted<'s>(&'s mut self, key: &str) -> impl DoubleEndedIterator<Item = (i64, &'s str)> + use<'s> {
        self.scores(key).into_iter().flat_map(|scores| scores.iter())
    }

    /// The score of a member of a sorted set.
    pub(crate) fn score(&mut self, key: &str, member: &str) -> Option<i64> {
        self.scores(key)?.score(member)
    }

    /// How many members of a sorted set have one of these scores.
    pub(crate) fn count_scores(&mut self, key: &str, scores: RangeInclusive<i64>) -> usize {
        self.scores(key).map_or(0, |set| set.range(scores).len())
    }

    /// How many members a sorted set has.
    pub(crate) fn count_members(&mut self, key: &str) -> usize {
        self.scores(key).map_or(0, |set| set.len())
    }

    /// Returns whether a key exists. Fails if it exists and is not of this [kind](Value::kind).
    pub(crate) fn check_kind(&mut self, key: &str, kind: &str) -> Result<bool, StepError> {
        match self.get(key).map(|entry| entry.value.kind()) {
            Some(found) if found != kind => Err(wrong_kind(&found)),
            found => Ok(found.is_some()),
        }
    }

    /// The TTL of a key; `None` if it does not exist or has no expiry.
    pub(crate) fn ttl(&mut self, key: &str) -> Option<u64> {
        let now = self.now;
        self.get(key)?.time_left(now)
    }

    /// Writes a key with a new TTL, or without expiry.
    pub(crate) fn put(&mut self, key: &str, value: Value, ttl: Option<u64>) {
        let expiry = ttl.map(|ttl| self.now.after(ttl));
        self.keyspace.put(key, value, expiry, self.now);
    }

    /// Writes a string with a new TTL.
    pub(crate) fn put_text(&mut self, key: &str, text: &str, ttl: u64) {
        self.put(key, Value::Text(text.to_owned()), Some(ttl));
    }

    /// Writes a key and keeps its expiry. An empty collection deletes the key, as in Redis.
    pub(crate) fn update(&mut self, key: &str, value: Value) {
        match self.get(key) {
            _ if value.is_empty() => self.remove(key),
            Some(entry) => entry.value = value,
            None => self.put(key, value, None),
        }
    }

    /// Adds a member to a sorted set. If the member exists, `merge` combines its old and new scores.
    pub(crate) fn add_score(&mut self, key: &str, member: String, score: i64, merge: fn(i64, i64) -> i64) {
        if let Some(scores) = self.scores(key) {
            let merged = scores.score(&member).map_or(score, |known| merge(known, score));
            scores.insert(&member, merged);
        } else {
            self.update(key, Value::Scores(SortedSet::from_iter([(member, score)])));
        }
    }

    /// Removes a field of a hash. Returns whether it existed.
    pub(crate) fn remove_field(&mut self, key: &str, field: &str) -> bool {
        let Some(fields) = self.hash(key) else { return false };
        let existed = fields.remove(field).is_some();
        if fields.is_empty() {
            self.remove(key);
        }
        existed
    }

    /// Removes a member of a sorted set. Returns its score.
    pub(crate) fn remove_score(&mut self, key: &str, member: &str) -> Option<i64> {
        let scores = self.scores(key)?;
        let score = scores.remove(member);
        if scores.is_empty() {
            self.remove(key);
        }
        score
    }

    /// Removes the members of a sorted set that have one of these scores. Returns their number.
    pub(crate) fn remove_scores(&mut self, key: &str, scores: RangeInclusive<i64>) -> usize {
        let Some(set) = self.scores(key) else { return 0 };
        let removed = set.remove_range(scores);
        if set.is_empty() {
            self.remove(key);
        }
        removed
    }

    /// Raises the TTL of a key to `ttl`. A longer TTL is kept, and a key without expiry gets one.
    pub(crate) fn extend(&mut self, key: &str, ttl: u64) {
        let now = self.now;
        if let Some(entry) = self.get(key) {
            entry.extend(now, ttl);
        }
    }

    /// Extends the TTL of a key to `min`, then cuts it to `max`.
    pub(crate) fn clamp_ttl(&mut self, key: &str, min: u64, max: u64) {
        let now = self.now;
        if let Some(entry) = self.get(key) {
            entry.extend(now, min);
            entry.shorten(now, max);
        }
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.keyspace.remove(key);
    }

    /// Publishes a message after the step, and returns the number of its subscribers, as `PUBLISH` does.
    pub(crate) fn publish(&mut self, channel: &str, message: impl Into<Message>) -> u64 {
        self.outbox.push((channel.to_owned(), message.into()));
        self.subscribers(channel)
    }

    pub(crate) fn subscribers(&self, channel: &str) -> u64 {
        self.signals.iter().map(|table| table.listeners(channel)).sum()
    }
}

/// The error for a key that holds another kind of object. `found` describes that key, as `Value::kind` does.
pub(crate) fn wrong_kind(found: &str) -> StepError {
    StepError::none(Cause::WrongKind(kind_of_found(found)))
}

/// Converts a count or a time to a Redis integer, saturating.
pub(crate) fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}
