//! Turns for waiters that a release cannot hand the object to. For a short time, the free object is refused to others.

pub(super) mod priority;
pub(super) mod record;
pub(super) mod yielding;
