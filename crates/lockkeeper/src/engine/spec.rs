//! The properties that distinguish one kind of object from another.

use std::fmt;
use std::hash::{Hash, Hasher};

use super::Layout;
use super::inspection::{Inspection, StoredKeys};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::{Owner, OwnerSource};

/// The properties of an object. Code that depends on the kind of object reads them from here.
pub(crate) struct ObjectSpec {
    /// Kind records on the server store its name, to distinguish objects with the same layout.
    pub(crate) kind: ObjectKind,
    /// The field `mode` of the hash under the object's name; empty if it has none.
    pub(crate) mode: &'static str,
    pub(crate) layout: Layout,
    /// The channel on which the object's changes are published.
    pub(crate) channel: fn(&Name) -> String,
    pub(crate) owner_ids: OwnerIds,
    pub(crate) local_callers: LocalCallers,
    pub(crate) server_queue: ServerQueue,
    /// The spec of each member, if the object is several objects held together.
    pub(crate) member: Option<&'static Self>,
    /// Builds the inspection of an object with a `mode`. Returns `None` if its keys are malformed.
    pub(crate) inspect: fn(&StoredKeys) -> Option<Inspection>,
    /// Why a quorum does not support the object; `None` if it does.
    pub(crate) not_on_quorum: Option<&'static str>,
}

/// The format of an object's owner ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerIds {
    Plain,
    /// With Redisson's suffix for a writer.
    Writer,
    /// One id per permit, concatenated.
    Permits,
}

impl OwnerIds {
    /// Creates an owner id of this form that was never used before.
    pub(crate) fn next(self, source: &OwnerSource, permits: u32) -> Owner {
        match self {
            Self::Plain => source.next(),
            Self::Writer => source.next().writing(),
            Self::Permits => source.next_permits(permits),
        }
    }
}

/// How the callers of one process share an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalCallers {
    /// Each caller has a hold and a queue of its own.
    Apart,
    /// Each caller has its own hold. Waiting callers share one queue, and only its head sends requests.
    Queued,
    /// The process has one hold at most. Its other callers wait for the end of that hold without asking the server.
    OneHold,
    /// Like `OneHold`, with local hand-off: the hold passes to the next caller without a request.
    HandOff,
}

/// How the server records waiting callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerQueue {
    None,
    /// An intent per waiter, which keeps new callers from overtaking it.
    Intents,
    /// An entry for each waiter, which has a channel of its own. They are served in order.
    InOrder,
    /// An entry for each process that waits. A release hands the lock to the first of them.
    HandOff,
}

impl ObjectSpec {
    /// A spec with the most common values. An object overrides the fields in which it differs.
    pub(crate) const fn new(kind: ObjectKind, channel: fn(&Name) -> String) -> Self {
        Self {
            kind,
            channel,
            mode: "",
            layout: Layout::Redisson,
            owner_ids: OwnerIds::Plain,
            local_callers: LocalCallers::Queued,
            server_queue: ServerQueue::None,
            member: None,
            inspect: |_| None,
            not_on_quorum: Some("it needs a single master; use an ordinary mutex, or one server"),
        }
    }

    /// Whether a process has one hold of it at most.
    pub(crate) fn has_one_hold(&self) -> bool {
        matches!(self.local_callers, LocalCallers::OneHold | LocalCallers::HandOff)
    }

    /// Whether the callers of one process wait in one queue.
    pub(crate) fn has_local_queue(&self) -> bool {
        self.local_callers != LocalCallers::Apart
    }

    /// Whether other libraries release it without publishing, so that waiters must also poll.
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
