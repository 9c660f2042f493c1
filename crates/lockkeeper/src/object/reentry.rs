//! The rules of re-entry, shared by scopes and threads.
//!
//! Each function returns the hold that the caller may share, or `None` if the caller must acquire the lock. The
//! argument `held` finds the caller's hold on a queue.

use std::sync::Arc;

use super::mutex::Mutex;
use super::options::Options;
use super::rwlock::RwLock;
use crate::error::Error;
use crate::service::hold::HoldState;
use crate::service::wait_queue::{GuardInner, WaitQueue};

type ExistingHold = Option<Arc<GuardInner>>;

pub(crate) fn lock(mutex: &Mutex, held: &dyn Fn(&WaitQueue) -> ExistingHold) -> Result<ExistingHold, Error> {
    checked(held(mutex.queue.get()?), &mutex.options)
}

/// A reader shares the caller's write or read hold, even while another writer is waiting.
pub(crate) fn read(lock: &RwLock, held: &dyn Fn(&WaitQueue) -> ExistingHold) -> Result<ExistingHold, Error> {
    let (readers, writers) = (lock.readers.get()?, lock.writers.get()?);
    checked(held(writers).or_else(|| held(readers)), &lock.options)
}

/// A writer shares only a write hold. A caller that holds the read lock would wait for itself.
pub(crate) fn write(lock: &RwLock, held: &dyn Fn(&WaitQueue) -> ExistingHold) -> Result<ExistingHold, Error> {
    let (readers, writer) = (lock.readers.get()?, held(lock.writers.get()?));
    if writer.is_none() && held(readers).is_some() {
        let detail = format!(
            "write-locking \"{}\" would deadlock: the caller holds its read lock; call try_upgrade or release the \
             read lock first",
            readers.target.name
        );
        return Err(Error::invalid("call", detail));
    }
    checked(writer, &lock.options)
}

/// Checks that the hold is not lost, and that its lease covers the requested one.
fn checked(existing: ExistingHold, options: &Options) -> Result<ExistingHold, Error> {
    let Some(guard) = &existing else { return Ok(None) };
    if let HoldState::Lost(reason) = guard.state() {
        return Err(Error::Lost(reason));
    }
    let (outer, inner) = (guard.hold.spec().terms.lease, options.lease);
    let satisfied = outer.is_renewed() || (!inner.is_renewed() && inner.duration() <= outer.duration());
    if !satisfied {
        let detail = format!(
            "the inner lease ({:?}) could outlast the fixed outer lease ({:?}); re-enter with a shorter fixed lease",
            inner.duration(),
            outer.duration()
        );
        return Err(Error::invalid("lease", detail));
    }
    Ok(existing)
}
