//! The names of an object's keys and channels on Redis.
//!
//! The *main key* of an object is its name. Its other keys, the *helper keys*, contain that name as a hash tag, so that
//! a cluster keeps them all in one slot. For example, the mutex `lock:a` has its queue in `lockkeeper_queue:{lock:a}`.
//! Keys and channels that start with `redisson` must match Redisson's own, because both libraries share those locks.
//!
//! `docs/protocol.md` describes the values of all these keys.

use std::sync::OnceLock;

use crate::base::kind::ObjectKind;
use crate::base::name::{NOTE_SUFFIX, Name, check_unreserved};
use crate::base::owner::Owner;
use crate::engine::{Layout, ObjectSpec, READER, Target, Topic};

/// The prefixes of the helper keys that can exist without their main key: a fair mutex's queue, and a job's mark.
///
/// To list the objects on a server, the client scans its keys. A job that is not running has only its mark, so a scan
/// for main keys alone would miss it.
const REVEALING_PREFIXES: [&str; 2] = ["redisson_lock_queue:", "lockkeeper_mark:"];

/// The start of the *clock key*, which remembers the latest time that was used for a fencing token.
///
/// `store/token.rs` explains how it keeps the tokens rising.
///
/// A keeper may have a *prefix*, a text that it puts before all its names. That prefix completes the key, as in
/// `lockkeeper_clock:{aaaa}:shop:`. So all names with the same prefix share one clock key.
///
/// A cluster requires all keys of a script to be in one slot, and so do some proxies. There the connection replaces the
/// hash tag `aaaa` with a tag that hashes to the slot of the lock's name. Each slot then has its own clock key.
pub(crate) const CLOCK_KEY: &str = "lockkeeper_clock:{aaaa}:";

/// The keys that the steps of a mutex need most often. They are formatted once, and cached in the target.
struct ObjectKeys {
    channel: String,
    clock: String,
    /// The key of the grant record. Only some objects need it, so it is formatted on first use.
    grant: OnceLock<String>,
    /// The key of the ticket queue, which is formatted on first use too.
    tickets: OnceLock<String>,
    peer_token: String,
    queue: String,
    fair_queue: String,
    yielding: String,
}

impl ObjectKeys {
    fn new(spec: &ObjectSpec, name: &Name) -> Self {
        Self {
            channel: channel(spec, name),
            clock: [CLOCK_KEY, name.prefix()].concat(),
            grant: OnceLock::new(),
            tickets: OnceLock::new(),
            peer_token: name.prefixed("redisson_lock_token"),
            queue: name.prefixed("lockkeeper_queue"),
            fair_queue: name.prefixed("redisson_lock_queue"),
            yielding: name.prefixed("lockkeeper_yield"),
        }
    }
}

/// The channel on which an object's changes are published.
fn channel(spec: &ObjectSpec, name: &Name) -> String {
    name.prefixed(match spec.kind {
        _ if spec.layout == Layout::Plain => "lockkeeper_channel",
        ObjectKind::RwLock => "redisson_rwlock",
        ObjectKind::Semaphore | ObjectKind::CountingSemaphore => "redisson_sc",
        ObjectKind::Election => "lockkeeper_election",
        ObjectKind::Barrier => "lockkeeper_barrier_channel",
        // `prefixed` adds no braces to a name that has its own hash tag. But for this channel Redisson always adds
        // them.
        ObjectKind::Latch => return format!("redisson_countdownlatch__channel__{{{}}}", name.stored()),
        _ => "redisson_lock__channel",
    })
}

impl Target {
    fn keys(&self) -> &ObjectKeys {
        self.derived(|| ObjectKeys::new(self.spec, &self.name))
    }

    /// Returns a copy of the target whose steps publish on a channel without subscribers.
    ///
    /// A quorum uses it to undo an acquire that only a minority of its masters has granted. Another owner then probably
    /// holds the lock, so a signal would wake the waiters in vain.
    pub(crate) fn without_signal(&self) -> Self {
        let quiet = Self::new(self.spec, self.name.clone());
        quiet.derived(|| ObjectKeys {
            channel: self.name.prefixed("lockkeeper_quiet"),
            ..ObjectKeys::new(self.spec, &self.name)
        });
        quiet
    }

    /// The main key, which is the keeper's prefix followed by the name.
    pub(in crate::backend) fn key(&self) -> &str {
        self.name.stored()
    }

    /// The signal channel.
    pub(crate) fn channel(&self) -> &str {
        &self.keys().channel
    }

    pub(in crate::backend) fn clock_key(&self) -> &str {
        &self.keys().clock
    }

    /// The key of the grant record of a plain mutex or a writer.
    pub(in crate::backend) fn grant_key(&self) -> &str {
        self.keys().grant.get_or_init(|| self.name.prefixed("lockkeeper_token"))
    }

    /// The `grant_key` if this kind of object uses it, or `None` if its grant record is a field of the lock's hash.
    ///
    /// A plain mutex is a string, so it has no fields. The hash of a read-write lock cannot have an extra field,
    /// because Redisson counts its fields.
    pub(in crate::backend) fn grant_key_if_used(&self) -> Option<&str> {
        (self.spec.layout == Layout::Plain || self.spec.kind == ObjectKind::RwLock).then(|| self.grant_key())
    }

    /// The counter from which Redisson's fenced lock takes its fencing tokens.
    ///
    /// If the key exists, each new token of Lockkeeper must exceed its value, and is then written to it. So the tokens
    /// of a name keep rising when both libraries lock it. Of Lockkeeper's objects, only the fenced mutex creates the
    /// key.
    pub(crate) fn peer_token_key(&self) -> &str {
        &self.keys().peer_token
    }

    /// The queue of the processes that wait for a mutex. The name of each `process_channel` starts with this key too.
    pub(crate) fn queue_key(&self) -> &str {
        &self.keys().queue
    }

    /// The *yield record*, which says until when a free mutex is left to outside waiters (`turns/record.rs`).
    pub(in crate::backend) fn yield_key(&self) -> &str {
        &self.keys().yielding
    }

    /// The key under which an operation stores its result, so that a retry finds it.
    pub(in crate::backend) fn result_key(&self, idempotency_key: &Owner) -> String {
        format!(
            "{}:{}",
            self.name.prefixed("lockkeeper_result"),
            idempotency_key.as_str()
        )
    }

    /// A semaphore's leased permits: a sorted set of 16-byte ids, scored by expiry in milliseconds of server time.
    pub(in crate::backend) fn permits_key(&self) -> String {
        self.name.suffixed("timeout")
    }

    /// The note of a detached hold. It cannot be a field of the lock's hash, because a release by another client would
    /// leave that field, and so the lock.
    pub(in crate::backend) fn note_key(&self) -> String {
        self.name.suffixed(NOTE_SUFFIX)
    }

    /// The `note_key` if the hold of `owner` may have a note. Other holds need no permission for that key.
    pub(in crate::backend) fn note_key_of(&self, owner: &Owner) -> Option<String> {
        owner.is_detached().then(|| self.note_key())
    }

    /// The kind record, which says whether a counter is a latch, a semaphore or a counting semaphore.
    pub(in crate::backend) fn kind_record_key(&self) -> String {
        self.name.prefixed("lockkeeper_number")
    }

    /// The mark of a job: the latest scheduled time whose run has succeeded, in Unix milliseconds.
    pub(in crate::backend) fn mark_key(&self) -> String {
        self.name.prefixed("lockkeeper_mark")
    }

    /// The *end record* of a latch, which says when the latch last ended, and whether it was opened or removed.
    ///
    /// The main key is deleted in both cases, so a waiter that has missed the signal could not tell them apart.
    pub(in crate::backend) fn end_record_key(&self) -> String {
        self.name.prefixed("lockkeeper_latch")
    }

    /// The participants of a barrier's current round, scored by lease expiry in milliseconds of server time.
    pub(in crate::backend) fn barrier_parties_key(&self) -> String {
        self.name.prefixed("lockkeeper_barrier_parties")
    }

    /// The channel of a topic.
    pub(crate) fn channel_of(&self, topic: &Topic) -> String {
        match topic {
            Topic::Change { waiter: Some(waiter) } if self.wakes_each_waiter() => self.waiter_channel(waiter.as_str()),
            Topic::Change { .. } => self.channel().to_owned(),
            Topic::Handoff { process } => self.process_channel(process),
        }
    }

    /// The channel of one waiter in the queue of a fair mutex.
    pub(in crate::backend) fn waiter_channel(&self, waiter: &str) -> String {
        format!("{}:{waiter}", self.channel())
    }

    /// The channel on which a process receives hand-off messages.
    pub(in crate::backend) fn process_channel(&self, process: &str) -> String {
        format!("{}:{process}", self.queue_key())
    }

    /// The queue of a fair mutex, head first.
    pub(in crate::backend) fn fair_queue_key(&self) -> &str {
        &self.keys().fair_queue
    }

    /// The times at which the waiters of a fair mutex count as dead, in milliseconds of server time.
    pub(in crate::backend) fn timeout_key(&self) -> String {
        self.name.prefixed("redisson_lock_timeout")
    }

    /// The key whose TTL is the lease of an owner's read hold.
    ///
    /// Redisson gives each re-entrant hold of an owner its own key, which ends with the hold's number. In Lockkeeper an
    /// owner id serves one hold, so that number is always 1.
    pub(in crate::backend) fn hold_key(&self, owner: &Owner) -> String {
        self.name.suffixed(&format!("{}:rwlock_timeout:1", owner.as_str()))
    }

    /// The prefix of the keys of all read holds. The owner id follows it.
    pub(in crate::backend) fn hold_key_prefix(&self) -> String {
        self.name.suffixed("")
    }

    /// The ticket queue of all waiters but readers (`turns/tickets.rs`).
    pub(in crate::backend) fn tickets_key(&self) -> &str {
        self.keys()
            .tickets
            .get_or_init(|| self.name.prefixed("lockkeeper_tickets"))
    }

    /// The tickets of the readers that wait for a read-write lock.
    pub(in crate::backend) fn readers_key(&self) -> String {
        self.name.prefixed("lockkeeper_readers")
    }

    /// The key in which the waiters of this target store their tickets.
    pub(in crate::backend) fn own_tickets_key(&self) -> String {
        if self.spec == &READER {
            self.readers_key()
        } else {
            self.tickets_key().to_owned()
        }
    }

    /// All keys that any kind of object may have under this name, except for the shared clock key.
    ///
    /// The doctor, which checks a deployment, derives its ACL rules from this list. For a key that ends with an id,
    /// such as `result_key`, the list has only the part before the id.
    pub(crate) fn possible_keys(&self) -> Vec<String> {
        let kept = [
            self.key(),
            self.grant_key(),
            self.peer_token_key(),
            self.queue_key(),
            self.yield_key(),
            self.fair_queue_key(),
            self.tickets_key(),
        ];
        let built = [
            self.result_key(&Owner::from_text("")),
            self.permits_key(),
            self.note_key(),
            self.kind_record_key(),
            self.mark_key(),
            self.end_record_key(),
            self.barrier_parties_key(),
            self.timeout_key(),
            self.hold_key_prefix(),
            self.readers_key(),
        ];
        kept.map(str::to_owned).into_iter().chain(built).collect()
    }
}

/// The name of the object that a key belongs to, for a listing that has found the key with `SCAN`.
///
/// Returns `None` for a helper key that exists only beside its main key, because the listing finds that object anyway.
pub(crate) fn name_of(key: &str) -> Option<&str> {
    // No object may be named like a helper key. So a key that passes the check for names is a main key.
    name_revealed_by(key).or_else(|| check_unreserved(key).is_ok().then_some(key))
}

/// Extracts the object's name from a helper key that can exist without its main key. `None` for any other key.
pub(crate) fn name_revealed_by(key: &str) -> Option<&str> {
    let name = REVEALING_PREFIXES.iter().find_map(|prefix| key.strip_prefix(prefix))?;
    // The key of the name `a` ends with `{a}`, so remove those braces. A name with its own hash tag, such as
    // `{shop}:a`, got no further braces, and stays as it is.
    let bare = name.strip_prefix('{').and_then(|name| name.strip_suffix('}'));
    Some(bare.filter(|bare| !bare.contains(['{', '}'])).unwrap_or(name))
}

#[cfg(test)]
mod tests {
    use lockkeeper_testkit::assert_invalid;

    use super::*;
    use crate::base::name::Prefix;
    use crate::engine::MUTEX;

    /// A lock that was named like a helper key of another object would corrupt that object, or be corrupted by it.
    #[test]
    fn no_helper_key_is_accepted_as_a_name() {
        let prefix = Prefix::default();
        let owner = Owner::from_text("6f0a:1");
        for name in ["victim", "{orders}:victim"] {
            let target = Target::new(&MUTEX, prefix.name(name).unwrap());
            let mut keys = target.possible_keys();
            keys.retain(|key| key != name && *key != target.hold_key_prefix());
            keys.extend([target.hold_key(&owner), target.clock_key().to_owned()]);
            keys.push(target.name.prefixed("redisson_unlock_latch") + ":6f0a");
            keys.extend(["lockkeeper_process:6f0a", "lockkeeper_probe:{6f0a}"].map(str::to_owned));

            for key in keys {
                assert_invalid(prefix.name(&key), "name: ");
            }
        }
    }

    #[test]
    fn helper_keys_are_skipped_and_fair_queues_and_marks_yield_their_name() {
        for helper in [
            "lockkeeper_token:{x}",
            "lockkeeper_result:{x}:6f0a:1",
            "lockkeeper_number:order{7}",
            "redisson_lock_token:{x}",
            "redisson_lock_timeout:{x}",
            "redisson_unlock_latch:{x}:6f0a",
            "{x}:6f0a:1:rwlock_timeout:2",
        ] {
            assert_eq!(name_of(helper), None, "{helper}");
        }

        assert_eq!(name_of("redisson_lock_queue:{x}"), Some("x"));
        assert_eq!(name_of("redisson_lock_queue:{orders}:42"), Some("{orders}:42"));
        assert_eq!(name_of("lockkeeper_mark:{x}"), Some("x"));
        for name in ["order:7", "lockkeeper_tests"] {
            assert_eq!(name_of(name), Some(name));
        }
    }
}
