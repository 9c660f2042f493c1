//! The keys and channels of one server, and the commands that scripts may use on them.
//!
//! It has only the commands and options that Lockkeeper sends. Any other panics, so that no gap passes for a refusal.

mod hashes;
mod lists;
pub(crate) mod lua;
mod sorted_sets;
mod strings;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::resp::Reply;

pub(crate) type Bytes = Vec<u8>;
pub(crate) type Keyspace = BTreeMap<Bytes, Entry>;

/// A key, and what it has after a write.
pub(crate) type Change = (Bytes, Option<Entry>);

/// A command's reply, or its error.
type Outcome = Result<Reply, &'static str>;

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
const NO_INTEGER: &str = "ERR value is not an integer or out of range";

/// The writes that a full server refuses.
const GROWING: [&str; 6] = ["SET", "INCRBY", "DECRBY", "HSET", "RPUSH", "ZADD"];

/// The other writes.
const SHRINKING: [&str; 10] = [
    "DEL",
    "UNLINK",
    "PEXPIRE",
    "PERSIST",
    "HDEL",
    "LPOP",
    "LREM",
    "ZREM",
    "ZREMRANGEBYRANK",
    "ZREMRANGEBYSCORE",
];

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    value: Value,
    /// The Unix time in milliseconds after which the key is gone.
    expires: Option<i64>,
}

#[derive(Clone, Debug)]
enum Value {
    String(Bytes),
    /// In the order of insertion, as a small hash is.
    Hash(Vec<(Bytes, Bytes)>),
    List(Vec<Bytes>),
    /// In the order of the scores.
    SortedSet(Vec<(f64, Bytes)>),
}

impl Entry {
    pub(crate) fn mentions(&self, id: &[u8]) -> bool {
        match &self.value {
            Value::String(text) => text.starts_with(id),
            Value::Hash(fields) => fields.iter().any(|(field, _)| field.starts_with(id)),
            Value::List(_) => false,
            Value::SortedSet(members) => {
                // A permit is stored as the bytes of its hexadecimal id.
                let digits = |member: &Bytes| member.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
                members.iter().any(|(_, member)| digits(member).as_bytes() == id)
            }
        }
    }
}

/// What the server knows while it runs one command or script.
#[derive(Clone, Copy, Default)]
pub(crate) struct Circumstances {
    pub(crate) unix_time: Duration,
    pub(crate) is_replica: bool,
    pub(crate) is_full: bool,
}

/// What one command or script has done.
#[derive(Default)]
pub(crate) struct Effects {
    written: BTreeSet<Bytes>,
    /// Whether a write was allowed, even one that changed nothing. A full server then allows the script everything.
    has_begun_writing: bool,
    /// Each message, for one subscribed connection.
    pub(crate) pushes: Vec<(usize, Reply)>,
    pub(crate) has_published: bool,
}

#[derive(Default)]
pub(crate) struct Database {
    pub(crate) keys: Keyspace,
    /// The subscribed connections of each channel, whether it is sharded or not.
    pub(crate) channels: BTreeMap<Bytes, BTreeSet<usize>>,
    pub(crate) circumstances: Circumstances,
    effects: Effects,
}

impl Database {
    /// Runs a command, whose name is in upper case.
    pub(crate) fn execute(&mut self, words: &[Bytes]) -> Reply {
        let (command, arguments) = words.split_first().expect("a command");
        let command = str::from_utf8(command).expect("a command");
        let outcome = self.allow(command).and_then(|()| self.dispatch(command, arguments));
        outcome.unwrap_or_else(Reply::error)
    }

    /// Returns what has happened since the last call.
    pub(crate) fn take_effects(&mut self) -> (Vec<Change>, Effects) {
        let effects = std::mem::take(&mut self.effects);
        let change = |key: &Bytes| (key.clone(), self.keys.get(key).cloned());
        (effects.written.iter().map(change).collect(), effects)
    }

    pub(crate) fn apply(&mut self, changes: &[Change]) {
        for (key, entry) in changes {
            match entry {
                Some(entry) => self.keys.insert(key.clone(), entry.clone()),
                None => self.keys.remove(key),
            };
        }
    }

    pub(crate) fn unsubscribe_all(&mut self, connection: usize) {
        for subscribers in self.channels.values_mut() {
            subscribers.remove(&connection);
        }
    }

    pub(crate) fn exists(&self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }

    fn allow(&mut self, command: &str) -> Result<(), &'static str> {
        let is_growing = GROWING.contains(&command);
        if !is_growing && !SHRINKING.contains(&command) {
            return Ok(());
        }

        if self.circumstances.is_full && is_growing && !self.effects.has_begun_writing {
            return Err("OOM command not allowed when used memory > 'maxmemory'.");
        }
        if self.circumstances.is_replica {
            return Err("READONLY You can't write against a read only replica.");
        }
        self.effects.has_begun_writing = true;
        Ok(())
    }

    fn dispatch(&mut self, command: &str, arguments: &[Bytes]) -> Outcome {
        match (command, arguments) {
            ("TIME", []) => {
                let time = self.circumstances.unix_time;
                Ok(Reply::Array(vec![
                    Reply::bulk(time.as_secs()),
                    Reply::bulk(time.subsec_micros()),
                ]))
            }
            ("INFO", _) => Ok(Reply::bulk(MEMORY_INFO)),
            ("EXISTS", keys) => Ok(Reply::integer(keys.iter().filter(|key| self.exists(key)).count())),
            ("DEL" | "UNLINK", keys) => Ok(Reply::integer(keys.iter().filter(|key| self.remove(key)).count())),
            ("TYPE", [key]) => Ok(Reply::Status(self.type_of(key).to_owned())),
            ("PTTL", [key]) => Ok(Reply::Integer(self.time_left(key))),
            ("PEXPIRE", [key, ttl]) => Ok(Reply::integer(self.expire(key, integer(ttl)?))),
            ("PERSIST", [key]) => Ok(Reply::integer(self.persist(key))),
            ("PUBLISH", [channel, message]) => Ok(self.publish("message", channel, message)),
            ("SPUBLISH", [channel, message]) => Ok(self.publish("smessage", channel, message)),
            ("PUBSUB", [_, channels @ ..]) => Ok(self.count_subscribers(channels)),
            ("SET" | "GETRANGE" | "INCRBY" | "DECRBY", [key, rest @ ..]) => self.on_string(command, key, rest),
            (_, [key, rest @ ..]) if command.starts_with('H') => self.on_hash(command, key, rest),
            (_, [key, rest @ ..]) if command.starts_with(['L', 'R']) => self.on_list(command, key, rest),
            (_, [key, rest @ ..]) if command.starts_with('Z') => self.on_sorted_set(command, key, rest),
            _ => unknown(command, arguments),
        }
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(self.circumstances.unix_time.as_millis()).expect("a usual time")
    }

    fn get(&self, key: &[u8]) -> Option<&Entry> {
        let is_live = |entry: &&Entry| entry.expires.is_none_or(|expires| self.now_ms() <= expires);
        self.keys.get(key).filter(is_live)
    }

    /// Stores a value under the key's present expiry. An empty collection removes the key.
    fn store(&mut self, key: &[u8], value: Value) {
        let is_empty = match &value {
            Value::String(_) => false,
            Value::Hash(fields) => fields.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::SortedSet(members) => members.is_empty(),
        };
        if is_empty {
            self.remove(key);
        } else {
            let expires = self.get(key).and_then(|entry| entry.expires);
            self.put(key, Entry { value, expires });
        }
    }

    fn put(&mut self, key: &[u8], entry: Entry) {
        self.effects.written.insert(key.to_vec());
        self.keys.insert(key.to_vec(), entry);
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let existed = self.exists(key);
        if existed {
            self.effects.written.insert(key.to_vec());
            self.keys.remove(key);
        }
        existed
    }

    fn type_of(&self, key: &[u8]) -> &'static str {
        match self.get(key).map(|entry| &entry.value) {
            None => "none",
            Some(Value::String(_)) => "string",
            Some(Value::Hash(_)) => "hash",
            Some(Value::List(_)) => "list",
            Some(Value::SortedSet(_)) => "zset",
        }
    }

    fn time_left(&self, key: &[u8]) -> i64 {
        match self.get(key).map(|entry| entry.expires) {
            None => -2,
            Some(None) => -1,
            Some(Some(expires)) => expires - self.now_ms(),
        }
    }

    fn expire(&mut self, key: &[u8], ttl: i64) -> bool {
        let Some(entry) = self.get(key).cloned() else {
            return false;
        };
        if ttl <= 0 {
            return self.remove(key);
        }

        let expires = Some(self.now_ms() + ttl);
        self.put(key, Entry { expires, ..entry });
        true
    }

    fn persist(&mut self, key: &[u8]) -> bool {
        let Some(entry) = self.get(key).filter(|entry| entry.expires.is_some()).cloned() else {
            return false;
        };
        self.put(key, Entry { expires: None, ..entry });
        true
    }

    fn publish(&mut self, kind: &str, channel: &[u8], message: &[u8]) -> Reply {
        let subscribers = self.channels.get(channel).cloned().unwrap_or_default();
        let push = Reply::Push(vec![Reply::bulk(kind), bulk(channel), bulk(message)]);
        self.effects
            .pushes
            .extend(subscribers.iter().map(|id| (*id, push.clone())));
        self.effects.has_published = true;
        Reply::integer(subscribers.len())
    }

    fn count_subscribers(&self, channels: &[Bytes]) -> Reply {
        let count = |channel: &Bytes| Reply::integer(self.channels.get(channel).map_or(0, BTreeSet::len));
        Reply::Array(channels.iter().flat_map(|one| [bulk(one), count(one)]).collect())
    }
}

/// The section `memory` of `INFO`.
pub(crate) const MEMORY_INFO: &str = "# Memory\r\nmaxmemory:0\r\nmaxmemory_policy:noeviction\r\n";

fn bulk(bytes: &[u8]) -> Reply {
    Reply::Bulk(bytes.to_vec())
}

pub(crate) fn integer(word: &[u8]) -> Result<i64, &'static str> {
    let number = str::from_utf8(word).ok().and_then(|word| word.parse().ok());
    number.ok_or(NO_INTEGER)
}

/// The positions from `first` to `last`, of which negative ones count from the end.
fn span(length: usize, first: &[u8], last: &[u8]) -> Result<std::ops::Range<usize>, &'static str> {
    let length = i64::try_from(length).expect("a small value");
    let position = |word| integer(word).map(|index| if index < 0 { index + length } else { index });
    let start = position(first)?.clamp(0, length);
    let end = (position(last)? + 1).clamp(start, length);
    Ok(usize::try_from(start).unwrap_or(0)..usize::try_from(end).unwrap_or(0))
}

pub(crate) fn unknown(command: &str, arguments: &[Bytes]) -> ! {
    let arguments: Vec<_> = arguments.iter().map(|word| String::from_utf8_lossy(word)).collect();
    panic!("the model lacks the command {command} {arguments:?}");
}
