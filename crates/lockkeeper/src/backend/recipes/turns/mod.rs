//! Turns, which keep waiters from starving if a release cannot hand the object off to them.
//!
//! During a turn, the object is free but kept for certain waiters, and the other waiters get a busy reply. There are
//! two kinds of turns:
//!
//! - [`yielding`] keeps a contended mutex free for clients that are not in its queue, such as Redisson.
//! - [`priority`] keeps an object free for one process that has long been losing the race after each release.
//!
//! Both store their state in one key, the *yield record*, which the module [`record`] reads and writes. Each module has
//! a Lua file that does the same.

pub(super) mod priority;
pub(super) mod record;
pub(super) mod yielding;
