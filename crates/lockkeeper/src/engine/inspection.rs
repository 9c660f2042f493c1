//! What is known of a name.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Layout;
use crate::base::kind::ObjectKind;
use crate::base::owner::Owner;
use crate::base::token::Token;

/// What the server knows of a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The name that was asked for.
    pub name: String,
    /// What it is; `None` if there is no such key.
    ///
    /// A fair mutex without waiters, a fenced mutex and a job lock look like any other mutex. Semaphores and latches are numbers
    /// that look alike: which one it is, is known if Lockkeeper set it within the last day, or if leased permits are held.
    /// Otherwise it is an [`ObjectKind::Number`].
    pub kind: Option<ObjectKind>,
    /// The layout of a lock.
    pub layout: Option<Layout>,
    /// Who holds it; of a semaphore with leased permits, one holder for each permit, under its id.
    pub holders: Vec<Holder>,
    /// How long a name that nobody holds still stays taken; see [`JobLock`](crate::JobLock).
    pub cooldown: Option<Duration>,
    /// Who waits in a line on the server, head first: of a fair mutex, and of a mutex in Redisson's layout, there one for each process; which
    /// writers wait for a read-write lock, one for each process, in no order; and the parties at a barrier, in no order. Of other kinds,
    /// and of peers' waiters for a mutex, the server knows nothing.
    pub waiting: Vec<QueuedWaiter>,
    /// What the leader of an election tells of itself.
    pub candidate: Option<String>,
    /// Numbers that belong to its kind: `available` and `acquired` permits of a semaphore, the `count` of a latch, the
    /// `parties` of a barrier, how many are `waiting`, and 1 if it is `broken`.
    pub counts: BTreeMap<&'static str, i64>,
    /// The last fencing token on record; of an election with a leader the present term.
    pub token: Option<Token>,
    /// What each of several independent masters has; empty where there is but one server. What stands above is what a majority
    /// of them agrees on.
    pub nodes: Vec<NodeInspection>,
}

/// What one of several independent masters has.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeInspection {
    /// Its host and port.
    pub node: String,
    /// Who holds it there; `None` if the node did not answer.
    pub holders: Option<Vec<Holder>>,
}

/// One holder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The text that marks the hold. Whoever knows it can free the lock: keep it out of logs.
    pub owner: String,
    /// How often it is held; more than once only by a peer that counts re-entry on the server.
    pub holds: u64,
    /// When the hold ends unless it is renewed; `None` if the key carries no expiry. Zero for a reader that died and is still
    /// listed: it keeps no writer of ours out. Of a lock with more than a thousand read holds each is told with the lock's own end.
    pub time_left: Option<Duration>,
    /// Whether it is the writer of a read-write lock.
    pub writes: bool,
}

/// One that waits in a line on the server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuedWaiter {
    /// The text that marks the waiter, and will mark its hold: keep it out of logs.
    pub owner: String,
    /// When it counts as dead unless it is heard of; `None` if that is not on record.
    pub time_left: Option<Duration>,
}

impl Inspection {
    /// Whether anybody holds it.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        !self.holders.is_empty()
    }
}

impl From<ObjectKind> for Inspection {
    fn from(kind: ObjectKind) -> Self {
        Self {
            kind: Some(kind),
            ..Self::default()
        }
    }
}

impl QueuedWaiter {
    pub(crate) fn new(owner: String, time_left_ms: Option<u64>) -> Self {
        let time_left = time_left_ms.map(Duration::from_millis);
        Self { owner, time_left }
    }

    /// A waiter that keeps its place for as long as it is connected.
    pub(crate) fn of(owner: &Owner) -> Self {
        Self::new(owner.as_str().to_owned(), None)
    }
}

impl Holder {
    pub(crate) fn new(owner: String, time_left_ms: Option<u64>) -> Self {
        Self {
            owner,
            holds: 1,
            time_left: time_left_ms.map(Duration::from_millis),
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
