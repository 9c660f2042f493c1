//! Turns, which keep waiters from starving if a release cannot hand the object off to them.
//!
//! During a turn, the object is free but kept for certain waiters, and the other waiters get a busy reply. There are
//! two kinds of turns:
//!
//! - [`yielding`] keeps a contended mutex free for clients that are not in its queue, such as Redisson.
//!   Its state is in the *yield record*, which [`record`] reads and writes.
//! - [`tickets`] orders the waiters of the objects that have no remote hand-off.
//!
//! Each module has a Lua file that does the same.

pub(super) mod record;
pub(super) mod tickets;
pub(super) mod yielding;
