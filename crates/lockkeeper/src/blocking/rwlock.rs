//! The blocking read-write lock.

use super::guard::{RwLockReadGuard, RwLockWriteGuard, held_by_this_thread};
use super::options::blocking_options;
use crate::error::Error;
use crate::object::reentry;

/// A blocking [`lockkeeper::RwLock`](crate::RwLock).
///
/// It is re-entrant, without a request. A thread with the write lock may acquire either lock again, and a thread with a
/// read lock may acquire the read lock again.
///
/// ```
/// # use lockkeeper::{Error, blocking::Keeper};
/// let prices = Keeper::embedded().rwlock("prices");
/// let writer = prices.write()?;
/// let inner = prices.read()?; // the same thread: no waiting, no round trip
/// drop((inner, writer));
///
/// let reader = prices.read()?;
/// assert!(matches!(prices.write(), Err(Error::Invalid { what: "call", .. })));
/// let writer = reader.try_upgrade().map_err(|(_, error)| error)?;
/// # drop(writer); Ok::<(), Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is locked"]
pub struct RwLock(pub(super) crate::RwLock);

impl RwLock {
    blocking_options!();

    /// Acquires a read lock, or re-enters this thread's read or write lock.
    ///
    /// A waiting writer does not block re-entry.
    ///
    /// A read guard that re-enters a write lock keeps that write lock held for as long as it lives.
    ///
    /// # Errors
    /// - The errors of [`lockkeeper::RwLock::read`](crate::RwLock::read), and [`Error::Invalid`] inside async code.
    /// - [`Error::Lost`] on re-entry if the outer hold is lost. It is never acquired again implicitly.
    /// - [`Error::Invalid`] on re-entry if the requested lease could outlast the outer one.
    pub fn read(&self) -> Result<RwLockReadGuard, Error> {
        let existing = reentry::read(&self.0, &held_by_this_thread)?;
        RwLockReadGuard::enter(existing, self.0.readers.get()?, self.0.read())
    }

    /// Like [`read`](Self::read), without waiting.
    ///
    /// # Errors
    /// The errors of [`lockkeeper::RwLock::try_read`](crate::RwLock::try_read), and of [`read`](Self::read).
    pub fn try_read(&self) -> Result<RwLockReadGuard, Error> {
        let existing = reentry::read(&self.0, &held_by_this_thread)?;
        RwLockReadGuard::enter(existing, self.0.readers.get()?, self.0.try_read())
    }

    /// Acquires the write lock, or re-enters it if this thread holds it.
    ///
    /// # Errors
    /// - The errors of [`lockkeeper::RwLock::write`](crate::RwLock::write), and of [`read`](Self::read) on re-entry.
    /// - [`Error::Invalid`] at once if this thread holds the read lock. Use [`RwLockReadGuard::try_upgrade`].
    pub fn write(&self) -> Result<RwLockWriteGuard, Error> {
        let existing = reentry::write(&self.0, &held_by_this_thread)?;
        RwLockWriteGuard::enter(existing, self.0.writers.get()?, self.0.write())
    }

    /// Like [`write`](Self::write), without waiting.
    ///
    /// # Errors
    /// The errors of [`lockkeeper::RwLock::try_write`](crate::RwLock::try_write), and of [`write`](Self::write).
    pub fn try_write(&self) -> Result<RwLockWriteGuard, Error> {
        let existing = reentry::write(&self.0, &held_by_this_thread)?;
        RwLockWriteGuard::enter(existing, self.0.writers.get()?, self.0.try_write())
    }
}
