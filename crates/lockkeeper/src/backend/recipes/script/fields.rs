//! The positions of the fields in replies. Lua code writes them as placeholders, as in `no_grant[${STATUS}]`.
//!
//! The server receives the plain number, so a name costs it nothing. Lua counts from 1.

// A script's own reply, which its functions also pass to each other. A busy one is {status, server time, left, retry}.

/// One of the values in [`status`](super::status).
pub(super) const STATUS: usize = 1;

/// For how many milliseconds the object stays busy, or -1 if that is unknown.
pub(super) const TIME_LEFT: usize = 3;

/// Within how many milliseconds the waiter must ask again, or -1 if it need not.
pub(super) const RETRY_AFTER: usize = 4;

// The reply to `TIME`.

pub(super) const SECONDS: usize = 1;
pub(super) const MICROSECONDS: usize = 2;

// A range of a sorted set, read `WITHSCORES`: {member, score, ...}.

pub(super) const FIRST_MEMBER: usize = 1;
pub(super) const FIRST_SCORE: usize = 2;

// The reply to `PUBSUB NUMSUB`: {channel, its subscribers, second channel, its subscribers}.

pub(super) const SUBSCRIBER_COUNT: usize = 2;
pub(super) const SECOND_SUBSCRIBER_COUNT: usize = 4;
