//! The keys and channels of an object on Redis.

use std::sync::Arc;

use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{Layout, ObjectSpec, Target, Topic};

/// The keys that each step of a mutex needs. They are formatted once for each target.
#[derive(Debug)]
pub(crate) struct ObjectKeys {
    /// The signal channel.
    pub(crate) channel: Arc<str>,
    /// Our record of the last token and of the current owner's block.
    pub(crate) token_key: String,
    /// Redisson's token key: a floor for our tokens, raised if it exists. Only the fenced mutex creates it.
    pub(crate) peer_token_key: String,
    /// The queue of a mutex. It is also the prefix of the process channels.
    pub(crate) queue_key: String,
    /// The record of when a mutex yields to outside waiters.
    pub(crate) yield_key: String,
}

impl ObjectKeys {
    fn new(spec: &ObjectSpec, name: &Name) -> Self {
        Self {
            channel: channel(spec, name).into(),
            token_key: name.prefixed("lockkeeper_token"),
            peer_token_key: name.prefixed("redisson_lock_token"),
            queue_key: name.prefixed("lockkeeper_queue"),
            yield_key: name.prefixed("lockkeeper_yield"),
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
        // Redisson adds braces even if the name has some.
        ObjectKind::Latch => return format!("redisson_countdownlatch__channel__{{{}}}", name.as_str()),
        _ => "redisson_lock__channel",
    })
}

impl std::ops::Deref for Target {
    type Target = ObjectKeys;

    fn deref(&self) -> &ObjectKeys {
        self.derived(|| ObjectKeys::new(self.spec, &self.name))
    }
}

impl Target {
    /// A copy whose steps publish on a channel without subscribers.
    pub(crate) fn without_signal(&self) -> Self {
        let mut quiet = Self::new(self.spec, self.name.clone());
        quiet.members = self.members.iter().map(Self::without_signal).collect();
        quiet.derived(|| ObjectKeys {
            channel: self.name.prefixed("lockkeeper_quiet").into(),
            ..ObjectKeys::new(self.spec, &self.name)
        });
        quiet
    }

    /// The main key, which is the name.
    pub(crate) fn key(&self) -> &str {
        self.name.as_str()
    }

    /// The stored result for an idempotency key.
    pub(crate) fn result_key(&self, idempotency_key: &Owner) -> String {
        format!(
            "{}:{}",
            self.name.prefixed("lockkeeper_result"),
            idempotency_key.as_str()
        )
    }

    /// The leased permits: ids of 16 bytes, scored by expiry in milliseconds of server time.
    pub(crate) fn permits_key(&self) -> String {
        self.name.suffixed("timeout")
    }

    /// The kind record, which says whether the counter belongs to a latch or to which semaphore.
    pub(crate) fn kind_record_key(&self) -> String {
        self.name.prefixed("lockkeeper_number")
    }

    /// How a latch last ended, and when.
    pub(crate) fn latch_record_key(&self) -> String {
        self.name.prefixed("lockkeeper_latch")
    }

    /// The participants of a barrier's current round, scored by lease expiry in milliseconds of server time.
    pub(crate) fn barrier_parties_key(&self) -> String {
        self.name.prefixed("lockkeeper_barrier_parties")
    }

    /// The channel of a topic.
    pub(crate) fn channel_of(&self, topic: &Topic) -> Arc<str> {
        match topic {
            Topic::Change {
                waiter: Some(waiter), ..
            } if self.wakes_each_waiter() => self.waiter_channel(waiter.as_str()),
            Topic::Change { member, .. } => {
                Arc::clone(self.members.get(*member).map_or(&self.channel, |one| &one.channel))
            }
            Topic::Handoff { process } => self.process_channel(process),
        }
    }

    /// The channel of one waiter in the queue of a fair mutex.
    pub(crate) fn waiter_channel(&self, waiter: &str) -> Arc<str> {
        format!("{}:{waiter}", self.channel).into()
    }

    /// The channel on which a process receives hand-off messages.
    pub(crate) fn process_channel(&self, process: &str) -> Arc<str> {
        format!("{}:{process}", self.queue_key).into()
    }

    /// The queue of a fair mutex, head first.
    pub(crate) fn fair_queue_key(&self) -> String {
        self.name.prefixed("redisson_lock_queue")
    }

    /// The timeouts of the fair waiters, in milliseconds of server time.
    pub(crate) fn timeout_key(&self) -> String {
        self.name.prefixed("redisson_lock_timeout")
    }

    /// The key of an owner's first read hold. Our owners never have a second.
    pub(crate) fn hold_key(&self, owner: &Owner) -> String {
        self.name.suffixed(&format!("{}:rwlock_timeout:1", owner.as_str()))
    }

    /// The prefix of the keys of all read holds. The owner id follows it.
    pub(crate) fn hold_key_prefix(&self) -> String {
        self.name.suffixed("")
    }

    /// The write intents of a read-write lock, scored by expiry in milliseconds of server time.
    pub(crate) fn writers_key(&self) -> String {
        self.name.prefixed("lockkeeper_writer")
    }

    /// The reader priority: while this key exists, readers that have waited long come first.
    pub(crate) fn readers_key(&self) -> String {
        self.name.prefixed("lockkeeper_reader")
    }
}
