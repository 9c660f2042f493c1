//! The keys and channels of one named object.

use std::sync::Arc;

use super::spec::{LocalCallers, ObjectSpec, ServerQueue};
use super::{Layout, Topic};
use crate::base::name::Name;
use crate::base::owner::Owner;

/// One named object, with the keys and channels derived from its name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) spec: &'static ObjectSpec,
    pub(crate) name: Name,
    /// Whether the engine [has sessions](super::Engine::has_sessions), which overrides how the spec queues waiters.
    pub(crate) in_session: bool,
    /// The signal channel.
    pub(crate) channel: Arc<str>,
    /// Our record of the last token and of the current owner's block.
    pub(crate) token_key: String,
    /// Redisson's token key: a floor for our tokens, raised if it exists. Only the fenced mutex creates it.
    pub(crate) peer_token_key: String,
    /// The queue of a mutex. It is also the prefix of the process channels.
    ///
    /// Each layout has its own, because a hand-off writes the lock in the layout of the releasing client.
    pub(crate) queue_key: String,
    /// The record of when the queue yields to outside waiters.
    pub(crate) yield_key: String,
    /// The members of a multi mutex, sorted by name; empty for other objects.
    pub(crate) members: Box<[Self]>,
}

impl Target {
    pub(crate) fn new(spec: &'static ObjectSpec, name: Name) -> Self {
        Self {
            spec,
            in_session: false,
            channel: (spec.channel)(&name).into(),
            token_key: name.prefixed("lockkeeper_token"),
            peer_token_key: name.prefixed("redisson_lock_token"),
            queue_key: name.prefixed(match spec.layout {
                Layout::Redisson => "lockkeeper_queue",
                Layout::Plain => "lockkeeper_plain_queue",
            }),
            yield_key: name.prefixed("lockkeeper_yield"),
            members: Box::default(),
            name,
        }
    }

    /// Several objects with the display name `together`. `names` must be sorted and free of duplicates.
    pub(crate) fn of_members(spec: &'static ObjectSpec, together: Name, names: Vec<Name>) -> Self {
        let member = |name| Some(Self::new(spec.member?, name));
        Self {
            members: names.into_iter().filter_map(member).collect(),
            ..Self::new(spec, together)
        }
    }

    /// Whether a hold may pass from one local caller to the next without a request.
    pub(crate) fn hands_off_locally(&self) -> bool {
        // A grant in a session has only one token.
        self.spec.local_callers == LocalCallers::HandOff && !self.in_session
    }

    /// Whether a release hands the lock to the next process in the server's queue.
    pub(crate) fn hands_off_remotely(&self) -> bool {
        self.spec.server_queue == ServerQueue::HandOff && !self.in_session
    }

    /// Whether the server wakes one waiter at a time, each on a channel of its own.
    pub(crate) fn wakes_each_waiter(&self) -> bool {
        self.spec.server_queue == ServerQueue::InOrder || self.in_session
    }

    /// Whether a waiter that gives up must remove its entry from the server.
    pub(crate) fn keeps_entries(&self) -> bool {
        self.spec.server_queue == ServerQueue::Intents || self.wakes_each_waiter()
    }

    /// The main key, which is the name.
    pub(crate) fn key(&self) -> &str {
        self.name.as_str()
    }

    /// The targets that have keys: the members, or else this target.
    pub(crate) fn parts(&self) -> &[Self] {
        match self.spec.member {
            Some(_) => &self.members,
            None => std::slice::from_ref(self),
        }
    }

    /// The name of one member, or of the target if it has none.
    pub(crate) fn name_of(&self, member: usize) -> &Name {
        self.members.get(member).map_or(&self.name, |member| &member.name)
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
            Topic::Queue => self.queue_key.as_str().into(),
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
