//! Why a call did not get its object, although no request has failed.

/// Why an object was not available.
///
/// # Examples
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkeeper::{BusyCause, Error, Keeper};
///
/// let error = Keeper::embedded().semaphore("lock:slots").try_acquire().await.unwrap_err();
/// assert!(matches!(error, Error::Busy { cause: BusyCause::PermitsNotSet, .. }));
/// # });
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BusyCause {
    /// A lock was held, a semaphore had too few free permits, or a latch was closed.
    InUse,
    /// The lock is held through the caller's own keeper: by another task, or by the caller itself, which needs a
    /// [`Scope`](crate::Scope) to lock it again. A semaphore reports `InUse` instead.
    HeldByThisProcess,
    /// The object is a semaphore whose [number of permits](crate::Semaphore::permits) is not set.
    PermitsNotSet,
    /// A counting semaphore had too few permits. It stores only a counter, so either the permits are taken or they were
    /// never set.
    PermitsTakenOrNotSet,
    /// Too few participants had arrived at a barrier.
    ParticipantsMissing,
}

/// Why a call timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TimeoutCause {
    /// The object was not available.
    Busy(BusyCause),
    /// The server did not reply in time. The object may have been free.
    SlowServer,
}

impl TimeoutCause {
    pub(crate) const IN_USE: Self = Self::Busy(BusyCause::InUse);
}
