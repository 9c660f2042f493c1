//! What an object is, and where it lives.

use std::sync::Arc;

use super::Topic;
use super::spec::ObjectSpec;
use crate::base::name::Name;
use crate::base::owner::Owner;

/// Where one object lives: its name with the keys and the channel that follow from it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) spec: &'static ObjectSpec,
    pub(crate) name: Name,
    /// The signal channel.
    pub(crate) channel: Arc<str>,
    /// Our own record of the last token and of the block that the present owner was given.
    pub(crate) token_key: String,
    /// Redisson's token key: a floor, raised where it exists. Only the fenced mutex makes it.
    pub(crate) peer_token_key: String,
    /// The line of those to whom a mutex is passed on, each with its claim; and what the channels begin with on which they are told.
    pub(crate) queue_key: String,
    /// When the lock is left free for waiters outside of the queue.
    pub(crate) yield_key: String,
    /// What a multi mutex takes together, in the order of their names; empty for every other kind.
    pub(crate) members: Box<[Self]>,
}

impl Target {
    pub(crate) fn new(spec: &'static ObjectSpec, name: Name) -> Self {
        Self {
            spec,
            channel: (spec.channel)(&name).into(),
            token_key: name.prefixed("lockkeeper_token"),
            peer_token_key: name.prefixed("redisson_lock_token"),
            queue_key: name.prefixed("lockkeeper_queue"),
            yield_key: name.prefixed("lockkeeper_yield"),
            members: Box::default(),
            name,
        }
    }

    /// Several objects under the name by which people know them all; `names` is sorted and has no name twice.
    pub(crate) fn of_members(spec: &'static ObjectSpec, together: Name, names: Vec<Name>) -> Self {
        let member = |name| Some(Self::new(spec.member?, name));
        Self {
            members: names.into_iter().filter_map(member).collect(),
            ..Self::new(spec, together)
        }
    }

    /// What has keys of its own: the members, or else the target itself.
    pub(crate) fn parts(&self) -> &[Self] {
        match self.spec.member {
            Some(_) => &self.members,
            None => std::slice::from_ref(self),
        }
    }

    /// The name of one part, as people know it.
    pub(crate) fn name_of(&self, member: usize) -> &Name {
        self.members.get(member).map_or(&self.name, |member| &member.name)
    }

    /// Where the answer to one operation is kept for a while, so that a repeat gets the same.
    pub(crate) fn result_key(&self, mark: &Owner) -> String {
        format!("{}:{}", self.name.prefixed("lockkeeper_result"), mark.as_str())
    }

    /// The ids of the permits that are held, as 16 bytes each, with their ends in milliseconds of the server's time.
    pub(crate) fn permits_key(&self) -> String {
        self.name.suffixed("timeout")
    }

    /// What we made the number under the name as, since those of both semaphores and of a latch look alike.
    pub(crate) fn number_record_key(&self) -> String {
        self.name.prefixed("lockkeeper_number")
    }

    /// How a latch last ended, and when.
    pub(crate) fn latch_record_key(&self) -> String {
        self.name.prefixed("lockkeeper_latch")
    }

    /// The channel of a topic.
    pub(crate) fn channel_of(&self, topic: &Topic) -> Arc<str> {
        match topic {
            Topic::Change {
                waiter: Some(waiter), ..
            } if self.spec.wakes_each_waiter() => self.waiter_channel(waiter.as_str()),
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

    /// The channel on which a process is told that the lock was handed off to it.
    pub(crate) fn process_channel(&self, process: &str) -> Arc<str> {
        format!("{}:{process}", self.queue_key).into()
    }

    /// The line of a fair mutex, head first.
    pub(crate) fn fair_queue_key(&self) -> String {
        self.name.prefixed("redisson_lock_queue")
    }

    /// When each waiter of a fair mutex counts as dead, in milliseconds of the server's time.
    pub(crate) fn timeout_key(&self) -> String {
        self.name.prefixed("redisson_lock_timeout")
    }

    /// The key of an owner's first read hold; ours have no other.
    pub(crate) fn hold_key(&self, owner: &Owner) -> String {
        self.name.suffixed(&format!("{}:rwlock_timeout:1", owner.as_str()))
    }

    /// What the keys of all read holds of a read-write lock begin with, before the owner.
    pub(crate) fn hold_key_base(&self) -> String {
        self.name.suffixed("")
    }

    /// Which writers wait, each with the moment until which its notice stands, in milliseconds of the server's time.
    pub(crate) fn writers_key(&self) -> String {
        self.name.prefixed("lockkeeper_writer")
    }

    /// There while it is the turn of readers who have waited for long.
    pub(crate) fn readers_key(&self) -> String {
        self.name.prefixed("lockkeeper_reader")
    }
}
