//! The kinds of input that the client rejects, so that callers can match on them without parsing a message.

use std::fmt;

use super::Error;

/// The input that caused an [`Error::Invalid`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum InvalidInput {
    /// An object's name, a list of names, or a pattern.
    Name,
    /// The prefix that the keeper prepends to all names.
    Prefix,
    /// A lease, its [margin](crate::Mutex::margin), or a [maximum hold time](crate::Mutex::max_hold).
    Lease,
    /// The period, cron expression or time zone of a job, the time at which it is due, or its number of tries.
    Schedule,
    /// The text for [`parse_duration`](crate::parse_duration).
    Duration,
    /// A layout that the object does not support.
    Layout,
    /// The string that identifies a candidate in an election.
    Candidate,
    /// The number of participants in a barrier.
    Parties,
    /// A number of permits, or the time to live of a semaphore.
    Permits,
    /// A number or a text that cannot be a fencing token.
    Token,
    /// A [`DetachedHold`](crate::DetachedHold) of another name, or a text that is not that of one.
    DetachedHold,
    /// The note of a detached hold.
    Note,
    /// The URL, or a keeper setting.
    Configuration,
    /// The call itself, which cannot succeed where it was made. Examples are a call that would deadlock, and a blocking
    /// call in async code.
    Call,
}

impl fmt::Display for InvalidInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Name => "name",
            Self::Prefix => "prefix",
            Self::Lease => "lease",
            Self::Schedule => "schedule",
            Self::Duration => "duration",
            Self::Layout => "layout",
            Self::Candidate => "candidate",
            Self::Parties => "number of parties",
            Self::Permits => "semaphore argument",
            Self::Token => "fencing token",
            Self::DetachedHold => "detached hold",
            Self::Note => "note",
            Self::Configuration => "configuration",
            Self::Call => "call",
        })
    }
}

/// An [`Error::Invalid`] in a form that the error of a step can contain, because it is comparable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InputError(pub(crate) InvalidInput, pub(crate) String);

impl From<InputError> for Error {
    fn from(InputError(what, detail): InputError) -> Self {
        Self::Invalid { what, detail }
    }
}

impl fmt::Display for InputError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Error::from(self.clone()).fmt(f)
    }
}
