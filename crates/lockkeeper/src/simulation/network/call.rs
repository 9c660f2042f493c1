//! What the network knows about a message.

use std::time::Duration;

/// A request to a server, or a signal from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// What the call does.
    pub kind: CallKind,
    /// The server's number.
    pub node: usize,
    /// The names of its objects. A subscription or signal on Redis has its channel here.
    pub names: Vec<String>,
    /// Its owner ids.
    pub owners: Vec<String>,
    /// Free text, such as the kind of object or the action.
    pub detail: String,
    /// The lease that it asks for. For a batch, the longest one.
    pub lease: Option<Duration>,
    /// The process's number. The network sets this field and the following ones.
    pub link: usize,
    /// The position among all calls of the network, from 0.
    pub number: u64,
    /// When it was sent.
    pub at: Duration,
    /// How long its sender waits for the reply.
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
    /// A transaction that writes. Its detail is such as `add mutex, remove applicant, record latch count=2`.
    Commit,
    /// A transaction that only reads. Its detail is `durable` if no crash may take the read back.
    Read,
    /// Removes entries. Its detail has their roles.
    Remove,
    /// Ends the unanswered transactions of a session.
    Settle,
    /// Stores the mark of a job.
    Mark,
    /// Starts a watch. Its event is a [`Signal`](Self::Signal).
    Watch,
    /// Lists the entries of a session.
    Entries,
    /// Deletes the empty parents of a name.
    DeleteParents,
    /// Ends a session.
    Close,
}
