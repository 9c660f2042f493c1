//! The object that a step is about.

use std::any::Any;
use std::sync::OnceLock;

use super::spec::{LocalCallers, ObjectSpec, ServerQueue};
use crate::base::name::Name;

/// One named object.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) spec: &'static ObjectSpec,
    pub(crate) name: Name,
    /// Whether the engine [has sessions](super::Engine::has_sessions), which overrides how the spec queues waiters.
    pub(crate) in_session: bool,
    /// The members of a multi mutex, sorted by name; empty for other objects.
    pub(crate) members: Box<[Self]>,
    derived: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl Target {
    pub(crate) fn new(spec: &'static ObjectSpec, name: Name) -> Self {
        Self {
            spec,
            in_session: false,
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
