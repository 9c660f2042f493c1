//! Describes a message on the simulated network.
//!
//! The network does not understand the requests that it carries. So each model describes its messages with a `Call`, by
//! which tests select messages for a fault, or count them afterwards.

use std::time::Duration;

/// A request to a server, or a signal from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// What the call does.
    pub kind: CallKind,
    /// The server's number.
    pub node: usize,
    /// The names of the objects that the call concerns. For a subscription or a signal on Redis, this is the channel.
    pub names: Vec<String>,
    /// The owner ids that the call concerns.
    pub owners: Vec<String>,
    /// Free text, such as the kind of object or the action.
    pub detail: String,
    /// The lease that the request asks for. For a batch, this is the longest lease.
    pub lease: Option<Duration>,
    /// The process's number. The network sets this field and the following ones.
    pub link: usize,
    /// The call's position among all calls of the network, counted from 0.
    pub number: u64,
    /// When the call was sent, in virtual time since the network was created.
    pub at: Duration,
    /// How long the sender waits for the reply.
    pub timeout: Duration,
}

impl Call {
    pub(crate) const fn new(kind: CallKind, node: usize) -> Self {
        Self {
            kind,
            node,
            names: Vec::new(),
            owners: Vec::new(),
            detail: String::new(),
            lease: None,
            link: 0,
            number: 0,
            at: Duration::ZERO,
            timeout: Duration::ZERO,
        }
    }
}

/// What a [`Call`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallKind {
    /// Acquires, upgrades or downgrades a hold.
    Acquire,
    /// Renews or extends holds.
    Renew,
    /// Releases a hold, or removes a queue entry.
    Release,
    /// Releases an object regardless of its owner.
    ForceRelease,
    /// Removes a waiter from the ticket queue.
    ReturnTicket,
    /// Operates on a semaphore, a latch or a barrier.
    Operate,
    /// Reads everything about a name.
    Inspect,
    /// Lists names.
    List,
    /// Finds out which mutexes are free.
    Peek,
    /// Writes or reads process records.
    Process,
    /// Writes a quorum's token back to a node.
    RaiseToken,
    /// Opens a connection.
    Connect,
    /// Subscribes to a channel.
    Subscribe,
    /// A message from the server, which has no reply.
    Signal,
    /// Opens a session. Redis has neither this kind nor the following ones.
    Open,
    /// Keeps a session alive.
    Heartbeat,
    /// A transaction that writes. An example of its detail is `add mutex, remove applicant, record latch count=2`.
    Commit,
    /// A transaction that only reads. Its detail is `durable` if it must not see a write that a crash could undo.
    Read,
    /// Removes entries. Its detail has their roles.
    Remove,
    /// Makes the server refuse those transactions of a session that are still on their way.
    Settle,
    /// Stores the mark of a job.
    Mark,
    /// Starts a watch. Its event is a [`Signal`](Self::Signal).
    Watch,
    /// Lists the entries of a session.
    Entries,
    /// Deletes the empty parent nodes that a name leaves behind on ZooKeeper.
    DeleteParents,
    /// Ends a session.
    Close,
}
