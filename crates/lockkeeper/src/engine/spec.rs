//! What tells one kind of object from another.

use std::fmt;
use std::hash::{Hash, Hasher};

use super::Layout;
use super::inspection::{Facts, Inspection};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;

/// What an object is. Each object has one row of these, and whatever depends on the kind of object reads it.
pub(crate) struct ObjectSpec {
    /// Records on the server use its name to tell objects apart that look alike.
    pub(crate) kind: ObjectKind,
    /// The field `mode` of the hash under the object's name; empty if it has none.
    pub(crate) mode: &'static str,
    pub(crate) layout: Layout,
    /// The channel on which the object's changes are published.
    pub(crate) channel: fn(&Name) -> String,
    pub(crate) owner_ids: OwnerIds,
    pub(crate) local_callers: LocalCallers,
    pub(crate) server_queue: ServerQueue,
    /// What each of its members is, if it is several objects held together.
    pub(crate) member: Option<&'static Self>,
    /// What the keys of an object with a `mode` tell an operator; `None` if they cannot be read.
    pub(crate) inspect: fn(&Facts) -> Option<Inspection>,
    /// Why several independent servers cannot keep it; `None` if they can.
    pub(crate) not_on_quorum: Option<&'static str>,
}

/// What the owner ids of an object look like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerIds {
    Plain,
    /// Marked as that of a writer.
    Writer,
    /// One id for each permit, in one text.
    Permits,
}

/// How the callers of one process share an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalCallers {
    /// Each caller has a hold and a queue of its own.
    Apart,
    /// Each caller has a hold of its own; those that wait are in one queue, of which only the head asks the server.
    Queued,
    /// The process has one hold at most. Its other callers wait for the end of that hold without asking the server.
    OneHold,
    /// As `OneHold`, and the hold may pass from one caller to the next without a request.
    HandOff,
}

/// What the server keeps of waiting callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerQueue {
    None,
    /// A notice of each waiter, which keeps others from coming first.
    Notices,
    /// An entry for each waiter, which has a channel of its own. They are served in order.
    InOrder,
    /// An entry for each process that waits. A release hands the lock to the first of them.
    HandOff,
}

impl ObjectSpec {
    /// Whether a process has one hold of it at most.
    pub(crate) fn has_one_hold(&self) -> bool {
        matches!(self.local_callers, LocalCallers::OneHold | LocalCallers::HandOff)
    }

    /// Whether the callers of one process wait in one queue.
    pub(crate) fn has_local_queue(&self) -> bool {
        self.local_callers != LocalCallers::Apart
    }

    /// Whether a hold may pass from one local caller to the next without a request.
    pub(crate) fn hands_off_locally(&self) -> bool {
        self.local_callers == LocalCallers::HandOff
    }

    /// Whether a release hands the lock to the next process in the server's queue.
    pub(crate) fn hands_off_remotely(&self) -> bool {
        self.server_queue == ServerQueue::HandOff
    }

    /// Whether the server wakes one waiter at a time, each on a channel of its own.
    pub(crate) fn wakes_each_waiter(&self) -> bool {
        self.server_queue == ServerQueue::InOrder
    }

    /// Whether the server's entry of a waiter is to be removed when the waiter goes away, although nothing is held.
    pub(crate) fn keeps_entries(&self) -> bool {
        matches!(self.server_queue, ServerQueue::Notices | ServerQueue::InOrder)
    }

    /// Whether its peers publish nothing when they free it, so that waiters also poll.
    pub(crate) fn is_silent(&self) -> bool {
        self.layout == Layout::Plain
    }
}

impl PartialEq for ObjectSpec {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for ObjectSpec {}

impl Hash for ObjectSpec {
    fn hash<H: Hasher>(&self, state: &mut H) {
        std::ptr::from_ref(self).hash(state);
    }
}

impl fmt::Debug for ObjectSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for ObjectSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.layout == Layout::Plain {
            f.write_str("plain ")?;
        }
        write!(f, "{}", self.kind)
    }
}
