//! What is known of a name.

use std::collections::BTreeMap;

use super::Layout;
use crate::base::kind::ObjectKind;
use crate::base::owner::Owner;

/// What the server knows of a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Inspection {
    /// `None` if there is no such key, and nobody waits for it.
    pub(crate) kind: Option<ObjectKind>,
    pub(crate) layout: Option<Layout>,
    pub(crate) holders: Vec<Holder>,
    /// How many milliseconds the name still rests, if nobody holds it and it does.
    pub(crate) cooldown: Option<u64>,
    /// The candidate's text of an election's leader.
    pub(crate) candidate: Option<String>,
    /// Who waits in a queue on the server, head first.
    pub(crate) waiting: Vec<QueuedWaiter>,
    /// Numbers that belong to its kind, each with a word for it.
    pub(crate) counts: BTreeMap<&'static str, i64>,
    /// The last token granted, if any is on record.
    pub(crate) token: Option<u64>,
    /// What each of several independent nodes has; empty where there is but one.
    pub(crate) nodes: Vec<NodeInspection>,
}

impl From<ObjectKind> for Inspection {
    fn from(kind: ObjectKind) -> Self {
        Self {
            kind: Some(kind),
            ..Self::default()
        }
    }
}

/// What one of several independent nodes has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeInspection {
    pub(crate) node: String,
    /// `None` if it did not answer.
    pub(crate) holders: Option<Vec<Holder>>,
}

/// One waiter in a queue on the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueuedWaiter {
    pub(crate) owner: String,
    /// Milliseconds until it counts as dead unless it is heard of; `None` if that is not on record.
    pub(crate) time_left: Option<u64>,
}

impl QueuedWaiter {
    /// A waiter that keeps its place for as long as it is connected.
    pub(crate) fn of(owner: &Owner) -> Self {
        Self {
            owner: owner.as_str().to_owned(),
            time_left: None,
        }
    }
}

/// One holder of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    /// The owner text as stored. It is a bearer secret.
    pub(crate) owner: String,
    pub(crate) holds: u64,
    /// Milliseconds until the hold ends unless it is renewed; `None` if the key has no expiry.
    pub(crate) time_left: Option<u64>,
    /// Whether it is the writer of a read-write lock.
    pub(crate) writes: bool,
}

impl Holder {
    pub(crate) const fn new(owner: String, time_left: Option<u64>) -> Self {
        Self {
            owner,
            holds: 1,
            time_left,
            writes: false,
        }
    }
}

/// What the key of a name and the keys beside it hold, whatever kind of object it is.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub(crate) content: Content,
    /// How many milliseconds the key has left.
    pub(crate) time_left: Option<u64>,
    /// The last token on record.
    pub(crate) token: Option<u64>,
    /// The kind of object that a number is, by our own record.
    pub(crate) number_kind: Option<String>,
    pub(crate) permits: Option<Permits>,
    /// For each holder of a read-write lock, how long its longest read hold has left.
    pub(crate) read_holds: BTreeMap<String, Option<u64>>,
    /// The processes in the queue of a mutex.
    pub(crate) queue: Vec<QueuedWaiter>,
    pub(crate) fair_queue: Vec<QueuedWaiter>,
    /// The writers that wait for a read-write lock.
    pub(crate) writers: Vec<QueuedWaiter>,
    /// The parties that wait at a barrier.
    pub(crate) parties: Vec<QueuedWaiter>,
}

/// The permits of a semaphore that somebody has.
#[derive(Debug, Default)]
pub(crate) struct Permits {
    pub(crate) held: i64,
    /// They are available again, although the number does not say so yet.
    pub(crate) ended: i64,
    pub(crate) holders: Vec<Holder>,
}

/// What the key of a name holds.
#[derive(Debug, Default)]
pub(crate) enum Content {
    #[default]
    Nothing,
    Text(String),
    Fields(BTreeMap<String, String>),
    /// What is no object: the type of the key.
    Other(&'static str),
}

impl Facts {
    /// The fields of a hash.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        match &self.content {
            Content::Fields(fields) => fields.get(name).map(String::as_str),
            _ => None,
        }
    }
}
