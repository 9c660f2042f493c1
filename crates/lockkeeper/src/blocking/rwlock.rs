use super::guard::{RwLockReadGuard, RwLockWriteGuard, held_by_this_thread};
use super::options::blocking_options;
use crate::error::Error;
use crate::object::reentry;

/// A read-write lock by name, for threads; see [`lockkeeper::RwLock`](crate::RwLock). Re-entrant: a thread that writes may read and
/// write again, and one that reads may read again, at no cost.
///
/// ```
/// # use lockkeeper::{Error, blocking::Keeper};
/// let prices = Keeper::embedded().rwlock("prices");
/// let writer = prices.write()?;
/// let inner = prices.read()?; // the same thread: no waiting, no round trip
/// drop((inner, writer));
///
/// let reader = prices.read()?;
/// assert!(matches!(prices.write(), Err(Error::WouldDeadlock { .. })));
/// let writer = reader.try_upgrade().map_err(|(_, error)| error)?;
/// # drop(writer); Ok::<(), Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is locked"]
pub struct RwLock(pub(super) crate::RwLock);

impl RwLock {
    blocking_options!();

    /// Comes in as a reader, or shares the hold if this thread reads or writes already; a writer that waits does not stop it.
    ///
    /// A guard that shares a write hold keeps that hold, and so keeps others out, for as long as it lives.
    ///
    /// # Errors
    /// Those of [`lockkeeper::RwLock::read`](crate::RwLock::read); [`Error::BlockingInAsync`]; on re-entry [`Error::Lost`] if the outer
    /// hold is lost and [`Error::InnerLease`] if the lease asked for is more than the outer one.
    pub fn read(&self) -> Result<RwLockReadGuard, Error> {
        let existing = reentry::read(&self.0, &held_by_this_thread)?;
        RwLockReadGuard::enter(existing, self.0.readers.get()?, self.0.read())
    }

    /// As [`read`](Self::read), without waiting.
    ///
    /// # Errors
    /// Those of [`lockkeeper::RwLock::try_read`](crate::RwLock::try_read), and of [`read`](Self::read).
    pub fn try_read(&self) -> Result<RwLockReadGuard, Error> {
        let existing = reentry::read(&self.0, &held_by_this_thread)?;
        RwLockReadGuard::enter(existing, self.0.readers.get()?, self.0.try_read())
    }

    /// Comes in as the writer, or shares the hold if this thread writes already.
    ///
    /// # Errors
    /// Those of [`lockkeeper::RwLock::write`](crate::RwLock::write), and of [`read`](Self::read) on re-entry;
    /// [`Error::WouldDeadlock`], at once, if this thread reads: [`RwLockReadGuard::try_upgrade`] is the way from reading to
    /// writing.
    pub fn write(&self) -> Result<RwLockWriteGuard, Error> {
        let existing = reentry::write(&self.0, &held_by_this_thread)?;
        RwLockWriteGuard::enter(existing, self.0.writers.get()?, self.0.write())
    }

    /// As [`write`](Self::write), without waiting.
    ///
    /// # Errors
    /// Those of [`lockkeeper::RwLock::try_write`](crate::RwLock::try_write), and of [`write`](Self::write).
    pub fn try_write(&self) -> Result<RwLockWriteGuard, Error> {
        let existing = reentry::write(&self.0, &held_by_this_thread)?;
        RwLockWriteGuard::enter(existing, self.0.writers.get()?, self.0.try_write())
    }
}
