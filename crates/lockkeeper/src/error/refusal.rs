//! The classes of a server's error replies, which are the same for all stores.
//!
//! A *refusal* is an error reply. A busy lock is not one. Each back end maps its store's error codes to these classes,
//! and the services use the class to decide whether to retry.

use std::fmt;

/// The kind of error reply from the server.
///
/// The codes in parentheses are Redis error codes. Errors from other stores map to the closest variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// The credentials are missing or wrong, or the user lacks a permission (`NOAUTH`, `WRONGPASS`, `NOPERM`).
    Permission,
    /// The server is out of memory or disk space, and grants no new locks (`OOM`). On Redis, holds can still be renewed
    /// and released, but the permits of a counting semaphore cannot.
    OutOfMemory,
    /// The server is a replica or a demoted master (`READONLY`).
    ReadOnly,
    /// The server is loading its data, running a long script, or cut off from its master or cluster (`LOADING`, `BUSY`,
    /// `MASTERDOWN`, `CLUSTERDOWN`, `TRYAGAIN`). The keeper also reports this for a few seconds after Redis has
    /// [restarted](crate::guide::failover#when-redis-restarts) or moved, and while its host name leads to two masters.
    NotReady,
    /// The server cannot persist or replicate writes at the moment (`MISCONF`, `NOREPLICAS`).
    Durability,
    /// The keys of a request are on another node (`MOVED`, `ASK`).
    Slot,
    /// The keys of one request are in different slots (`CROSSSLOT`).
    CrossSlot,
    /// The server has reached its connection limit, or on Kubernetes its rate limit (HTTP 429).
    TooManyClients,
    /// The server is older than the oldest supported version, which is 6.0.6 for Redis.
    TooOld,
    /// The server, or a proxy in front of it, lacks something that the request needs, such as a command or RESP3.
    /// On PostgreSQL, the schema may also be too new for this client.
    Unsupported,
    /// The fencing token has reached 2^53, above which Redis scripts cannot count exactly. Lockkeeper's own tokens stay
    /// far below that, so another client has stored an invalid one.
    TokenExhausted,
    /// A script is missing and this user is not allowed to load it (`NOSCRIPT`). An administrator must load it.
    ScriptMissing,
    /// The keeper has as many holds and waiters as one ZooKeeper session can safely have. Renewing and releasing still
    /// work.
    SessionFull,
    /// Any other error.
    Other,
}

impl Refusal {
    /// Whether calls retry after this refusal. Others can pass too, such as a lack of memory.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        matches!(
            self,
            Self::NotReady | Self::ReadOnly | Self::Durability | Self::TooManyClients
        )
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Permission => "permission",
            Self::OutOfMemory => "out of memory",
            Self::ReadOnly => "read only",
            Self::NotReady => "not ready",
            Self::Durability => "durability",
            Self::Slot => "slot",
            Self::CrossSlot => "cross slot",
            Self::TooManyClients => "too many clients",
            Self::TooOld => "too old",
            Self::Unsupported => "unsupported",
            Self::TokenExhausted => "token exhausted",
            Self::ScriptMissing => "script missing",
            Self::SessionFull => "session full",
            Self::Other => "error",
        })
    }
}
