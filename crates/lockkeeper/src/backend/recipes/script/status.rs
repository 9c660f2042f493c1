//! The statuses in the replies of the scripts. Lua code writes them as placeholders, such as `${DONE}`.
//!
//! A general script replies with an array that starts with a status and the server time. An `_uncontended` script
//! replies with a single number.

/// The step succeeded.
pub(crate) const DONE: i64 = 0;

/// An acquire was not granted.
pub(crate) const BUSY: i64 = 1;

/// A release found nothing to release. No step can reply both this and [`BUSY`], so they share a number.
pub(crate) const NOT_THERE: i64 = BUSY;

/// The request arrived after its use-by time, and changed nothing.
pub(crate) const LATE: i64 = 2;

/// A key holds another kind of object, and nothing changed. The reply names that kind.
pub(crate) const WRONG_KIND: i64 = 3;

/// The step builds on a hold that does not exist, such as the read hold that an upgrade replaces. Nothing changed.
pub(crate) const NOT_HELD: i64 = 4;

/// An `_uncontended` script has left the request to the general script.
///
/// For an acquire, the reason is the server's clock, memory or permissions, and may concern all names.
pub(crate) const DECLINED: i64 = -1;

/// An `_uncontended` acquire was declined for a reason that concerns only this name, as when the lock is held.
pub(crate) const NAME_DECLINED: i64 = 0;
