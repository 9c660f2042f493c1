use super::guard::{MutexGuard, held_by_this_thread};
use super::options::blocking_options;
use crate::engine::Layout;
use crate::error::Error;
use crate::object::reentry;

/// A lock by name, for threads; see [`lockkeeper::Mutex`](crate::Mutex). Re-entrant: the thread that holds it may lock it
/// again, at no cost.
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is locked"]
pub struct Mutex(pub(super) crate::Mutex);

impl Mutex {
    blocking_options!();

    /// Sets the layout on the server; see [`lockkeeper::Mutex::layout`](crate::Mutex::layout).
    pub fn layout(self, layout: Layout) -> Self {
        Self(self.0.layout(layout))
    }

    /// Acquires the lock, waiting for it if need be, or enters it again if this thread holds it.
    ///
    /// # Errors
    /// Those of [`lockkeeper::Mutex::lock`](crate::Mutex::lock); [`Error::BlockingInAsync`]; on re-entry [`Error::Lost`] if the
    /// outer hold is lost (it is never acquired anew) and [`Error::InnerLease`] if the lease asked for is more than the outer one.
    pub fn lock(&self) -> Result<MutexGuard, Error> {
        let existing = reentry::lock(&self.0, &held_by_this_thread)?;
        MutexGuard::enter(existing, self.0.queue.get()?, self.0.lock())
    }

    /// As [`lock`](Self::lock), without waiting.
    ///
    /// # Errors
    /// Those of [`lockkeeper::Mutex::try_lock`](crate::Mutex::try_lock), and of [`lock`](Self::lock).
    pub fn try_lock(&self) -> Result<MutexGuard, Error> {
        let existing = reentry::lock(&self.0, &held_by_this_thread)?;
        MutexGuard::enter(existing, self.0.queue.get()?, self.0.try_lock())
    }
}
