//! The blocking mutex.

use super::guard::{MutexGuard, held_by_this_thread};
use super::options::blocking_options;
use crate::engine::Layout;
use crate::error::Error;
use crate::object::reentry;

/// A blocking [`lockkeeper::Mutex`](crate::Mutex).
///
/// It is re-entrant: the thread that holds it may lock it again without a request.
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is locked"]
pub struct Mutex(pub(super) crate::Mutex);

impl Mutex {
    blocking_options!();

    /// Sets the layout on the server; see [`lockkeeper::Mutex::layout`](crate::Mutex::layout).
    pub fn layout(self, layout: Layout) -> Self {
        Self(self.0.layout(layout))
    }

    /// Waits for the lock and acquires it, or re-enters it if this thread holds it.
    ///
    /// # Errors
    /// - The errors of [`lockkeeper::Mutex::lock`](crate::Mutex::lock), and [`Error::Invalid`] inside async code.
    /// - [`Error::Lost`] on re-entry if the outer hold is lost. It is never acquired again implicitly.
    /// - [`Error::Invalid`] on re-entry if the requested lease could outlast the outer one.
    pub fn lock(&self) -> Result<MutexGuard, Error> {
        let existing = reentry::lock(&self.0, &held_by_this_thread)?;
        MutexGuard::enter(existing, self.0.queue.get()?, self.0.lock())
    }

    /// Like [`lock`](Self::lock), without waiting.
    ///
    /// # Errors
    /// The errors of [`lockkeeper::Mutex::try_lock`](crate::Mutex::try_lock), and of [`lock`](Self::lock).
    pub fn try_lock(&self) -> Result<MutexGuard, Error> {
        let existing = reentry::lock(&self.0, &held_by_this_thread)?;
        MutexGuard::enter(existing, self.0.queue.get()?, self.0.try_lock())
    }
}
