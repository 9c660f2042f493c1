//! The object that a step is about.

use std::any::Any;
use std::sync::OnceLock;

use super::spec::{LocalCallers, ObjectSpec, ServerQueue};
use crate::base::name::Name;

/// How an engine serves an object. The services act on this alone, and never ask which engine they have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Support {
    /// Why the engine cannot store the object, and what to use instead.
    pub(crate) refusal: Option<&'static str>,
    /// Whether a hold may pass from one local caller to the next without a request. That needs a block of tokens.
    pub(crate) hands_off_locally: bool,
    pub(crate) server_queue: ServerQueue,
    /// Whether a release may grant the object to a waiter in that queue, and tell it in a [`Notice`](super::Notice).
    ///
    /// That is impossible if a grant needs a confirmation beyond the server that made it.
    pub(crate) hands_off_remotely: bool,
    /// Holds of one group are renewed in one step. Separate steps keep a slow shard from delaying the others.
    pub(crate) renewal_group: u16,
}

impl Support {
    /// Everything that the spec asks for.
    pub(crate) fn of(spec: &ObjectSpec) -> Self {
        Self {
            refusal: None,
            hands_off_locally: spec.local_callers == LocalCallers::HandOff,
            server_queue: spec.server_queue,
            hands_off_remotely: true,
            renewal_group: 0,
        }
    }
}

/// One named object.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) spec: &'static ObjectSpec,
    pub(crate) name: Name,
    pub(crate) support: Support,
    /// The members of a multi mutex, sorted by name; empty for other objects.
    pub(crate) members: Box<[Self]>,
    derived: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl Target {
    pub(crate) fn new(spec: &'static ObjectSpec, name: Name) -> Self {
        Self {
            spec,
            support: Support::of(spec),
            members: Box::default(),
            derived: OnceLock::new(),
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
        self.support.hands_off_locally
    }

    /// Whether a release hands the lock to the next process in the server's queue.
    pub(crate) fn hands_off_remotely(&self) -> bool {
        self.support.server_queue == ServerQueue::HandOff && self.support.hands_off_remotely
    }

    /// Whether the server wakes one waiter at a time, each on a channel of its own.
    pub(crate) fn wakes_each_waiter(&self) -> bool {
        matches!(self.support.server_queue, ServerQueue::InOrder | ServerQueue::Session)
    }

    /// Whether the server orders the single callers, so that the first waiter of a process can poll for the others.
    pub(crate) fn queues_each_caller(&self) -> bool {
        self.support.server_queue == ServerQueue::InOrder
    }

    /// Whether holds and waiters end with a session of the engine.
    pub(crate) fn is_in_session(&self) -> bool {
        self.support.server_queue == ServerQueue::Session
    }

    /// Whether a waiter that gives up must remove its entry from the server.
    pub(crate) fn keeps_entries(&self) -> bool {
        self.support.server_queue == ServerQueue::Intents || self.wakes_each_waiter()
    }

    /// The objects that are stored: the members, or else this target.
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

    /// What the engine derives from the name, such as its keys. It is built on first use, and then kept.
    ///
    /// A target belongs to one engine, which must always ask for the same type.
    pub(crate) fn derived<T: Any + Send + Sync>(&self, derive: impl FnOnce() -> T) -> &T {
        let derived = self.derived.get_or_init(|| Box::new(derive()));
        derived.downcast_ref().expect("a target belongs to one engine")
    }
}
