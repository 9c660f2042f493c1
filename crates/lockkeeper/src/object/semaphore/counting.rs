//! The handle of the counting semaphore, which is a bare counter on the server, like Redisson's `RSemaphore`.
//!
//! Its permits have no lease and no owner, so the caller gets no guard. An acquire still goes through a wait queue,
//! which undoes the grant if the call is cancelled. A release simply adds to the counter.

use std::time::Duration;

use super::operations::{self, checked};
use crate::base::lease::Lease;
use crate::engine::{Action, COUNTING_SEMAPHORE, IDEMPOTENCY_TTL_MS};
use crate::error::{BusyCause, Error};
use crate::keeper::Keeper;
use crate::object::options::{Options, QueueRef, label_option, name_method};
use crate::service::attempt::Request;
use crate::service::waiting::Polling;

/// A distributed counter of permits that does not track their holders.
///
/// It is compatible with Redisson's `RSemaphore`, so Java services can share the permits.
///
/// On a quorum, PostgreSQL, etcd and ZooKeeper, its calls fail with [`Error::Unsupported`].
///
/// **It is not crash safe.** Permits have no lease and no owner. If a process dies before releasing its permits, they
/// are gone until you [add](Self::add_permits) them again. Releasing twice creates extra permits. Lockkeeper returns
/// permits automatically only if the acquire call failed or was cancelled, and only if it can reach the server within a
/// minute. Prefer [`Semaphore`](crate::Semaphore), whose permits are leased, unless you need to share an `RSemaphore`.
///
/// Waiters take turns, but [`try_acquire`](Self::try_acquire) can overtake and starve them. On Redis, other processes
/// can also starve a call for several permits.
///
/// # Failover
/// Redis's replicas [confirm](crate::guide::failover#replica-confirmation) each grant, `release` and `add_permits`. A
/// failover can undo other changes, including the return of the permits of a call that was cancelled or has failed.
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::Keeper;
///
/// let semaphore = Keeper::embedded().counting_semaphore("lock:slots");
/// semaphore.try_set_permits(3).await?;
/// semaphore.acquire_many(2).await?;
/// assert!(semaphore.try_acquire_many(2).await.is_err());
/// semaphore.release(2).await?;
/// assert_eq!(semaphore.available_permits().await?, 3);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until a permit is acquired"]
#[doc(alias("RSemaphore"))]
pub struct CountingSemaphore {
    queue: QueueRef,
    options: Options,
}

impl Keeper {
    /// Returns a handle to the counting semaphore `name`, whose permits are not recovered after a crash.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let semaphore = keeper.counting_semaphore("lock:slots");
    /// assert!(semaphore.try_set_permits(2).await?);
    /// semaphore.acquire_many(2).await?;
    /// semaphore.release(1).await?;
    /// assert_eq!(semaphore.available_permits().await?, 1);
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn counting_semaphore(&self, name: impl AsRef<str>) -> CountingSemaphore {
        CountingSemaphore {
            queue: QueueRef::new(self, &COUNTING_SEMAPHORE, name.as_ref()),
            options: Options {
                // The permits never expire. This lease only sets how long the client tries to undo the grant of a
                // failed or cancelled acquire. That is possible only while the server remembers the acquire, which it
                // does for `IDEMPOTENCY_TTL_MS`.
                lease: Some(Lease::fixed(Duration::from_millis(IDEMPOTENCY_TTL_MS))),
                ..Options::default()
            },
        }
    }
}

impl CountingSemaphore {
    name_method!(queue);

    /// Sets the wait timeout for acquiring. By default there is none. Zero means exactly one attempt.
    pub const fn max_wait(mut self, wait: Duration) -> Self {
        self.options.wait = Some(wait);
        self
    }

    label_option!();

    /// Waits by polling instead of pub/sub.
    pub const fn polling(mut self, polling: Polling) -> Self {
        self.options.polling = Some(polling);
        self
    }

    /// Acquires one permit, waiting until it is available.
    ///
    /// # Errors
    /// - [`Error::TimedOut`] if the [wait timeout](Self::max_wait) is reached, or [`Error::Busy`] if that timeout is
    ///   zero. [`Error::is_busy`] tells a busy name from a slow server.
    /// - [`Error::AttemptsExhausted`] if the [attempts](crate::Polling::attempts) are limited and run out first.
    /// - [`Error::Unreachable`] if the server [stays silent](crate::guide::timeouts#when-a-call-gives-up). The call
    ///   also fails if a request that may have taken the permits has had no reply for 30 seconds. The server forgets
    ///   that request soon afterwards, so a later retry could take the permits twice.
    /// - [`Error::WrongKind`] if the key holds another kind of object.
    /// - [`Error::Unconfirmed`] if too few replicas confirm the grant.
    /// - [`Error::Refused`] if the server replies with an error.
    /// - [`Error::Invalid`] if the name or the number of permits is invalid. No request is sent.
    /// - [`Error::Unsupported`], [`Error::Tls`] or [`Error::Closed`].
    ///
    /// A semaphore with leased permits counts as another kind of object.
    ///
    /// # Cancel safety
    /// The caller leaves the queue. If the server grants the request anyway, the keeper releases the grant in the
    /// background.
    pub async fn acquire(&self) -> Result<(), Error> {
        self.acquire_many(1).await
    }

    /// Acquires `permits` permits at once, waiting until enough are available. Zero permits are granted immediately.
    ///
    /// # Errors
    /// The errors of [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    pub async fn acquire_many(&self, permits: u32) -> Result<(), Error> {
        self.take(permits, self.options.waiting()?).await
    }

    /// Makes one attempt to acquire a permit, without waiting for it.
    ///
    /// # Errors
    /// [`Error::Busy`] if none is available, and the other errors of [`acquire`](Self::acquire). An unreachable server
    /// is never reported as busy.
    ///
    /// # Cancel safety
    /// If the server grants the request anyway, the keeper releases the grant in the background.
    pub async fn try_acquire(&self) -> Result<(), Error> {
        self.try_acquire_many(1).await
    }

    /// Makes one attempt to acquire `permits` permits at once, without waiting for them.
    ///
    /// # Errors
    /// The errors of [`try_acquire`](Self::try_acquire).
    ///
    /// # Cancel safety
    /// Same as [`try_acquire`](Self::try_acquire).
    pub async fn try_acquire_many(&self, permits: u32) -> Result<(), Error> {
        self.take(permits, self.options.trying()?).await
    }

    async fn take(&self, permits: u32, request: Request) -> Result<(), Error> {
        checked(permits)?;
        let queue = self.queue.get()?;
        if permits == 0 {
            return Ok(());
        }

        let request = request.with_permits(permits);
        let inner = queue.acquire(&request).await.map_err(note_missing_permits)?;

        // The wait queue has returned a guard, which would give the permits back when dropped. `forget` ends it without
        // a release, so from here on the caller is responsible for the permits.
        inner.forget().map_err(|_| Error::Closed)
    }

    /// Releases `permits` permits, and wakes the waiters.
    ///
    /// There is no check that the permits were acquired. Releasing zero permits succeeds immediately.
    ///
    /// If the semaphore has expired or was removed, this creates it again, without an expiry. To avoid that, use
    /// [`release_if_exists`](Self::release_if_exists).
    ///
    /// # Errors
    /// [`Error::Unconfirmed`] if too few replicas confirm it, and the errors of
    /// [`try_set_permits`](Self::try_set_permits). Check [`Error::effect`] before you retry, because the number of
    /// permits may have changed.
    ///
    /// # Cancel safety
    /// The permits may or may not have been released.
    pub async fn release(&self, permits: u32) -> Result<(), Error> {
        checked(permits)?;
        // Report an invalid name even for zero permits.
        let queue = self.queue.get()?;
        if permits == 0 {
            return Ok(());
        }

        operations::add(&self.queue, permits.into()).await?;
        queue.permits_released();
        Ok(())
    }

    /// Like [`release`](Self::release), but only if the semaphore exists. Returns whether it existed, or `false` for
    /// zero permits.
    ///
    /// # Errors
    /// The errors of [`release`](Self::release).
    ///
    /// # Cancel safety
    /// Same as [`release`](Self::release).
    pub async fn release_if_exists(&self, permits: u32) -> Result<bool, Error> {
        checked(permits)?;
        // Report an invalid name even for zero permits.
        let queue = self.queue.get()?;
        if permits == 0 {
            return Ok(false);
        }

        let action = Action::AddPermits {
            permits: permits.into(),
            if_there: true,
        };
        let released = self.queue.operate(action, "releasing permits").await?;
        if released.took_effect() {
            queue.permits_released();
        }
        Ok(released.took_effect())
    }

    /// Sets the number of permits unless the semaphore exists, and returns whether the number was set.
    ///
    /// # Errors
    /// - [`Error::Invalid`] if the name is invalid or `permits` exceeds 2^31 - 1. No request is sent.
    /// - [`Error::WrongKind`] if the key holds another kind of object.
    /// - [`Error::Unreachable`], [`Error::Refused`], [`Error::Unsupported`], [`Error::Tls`] or [`Error::Closed`].
    ///
    /// # Cancel safety
    /// The number may or may not have been set.
    pub async fn try_set_permits(&self, permits: u32) -> Result<bool, Error> {
        operations::try_set(&self.queue, permits, None).await
    }

    /// Like [`try_set_permits`](Self::try_set_permits), but the semaphore expires after `ttl`.
    ///
    /// Return its permits with [`release_if_exists`](Self::release_if_exists), because a late
    /// [`release`](Self::release) creates it again without an expiry.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `ttl` is below a millisecond or above a year, and the errors of
    /// [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancel safety
    /// Same as [`try_set_permits`](Self::try_set_permits).
    pub async fn try_set_permits_for(&self, permits: u32, ttl: Duration) -> Result<bool, Error> {
        operations::try_set(&self.queue, permits, Some(ttl)).await
    }

    /// Adds up to 2^31 - 1 permits, or removes up to that many if `permits` is negative.
    ///
    /// The number of available permits may become negative. A semaphore that does not exist starts at zero.
    ///
    /// # Errors
    /// The errors of [`release`](Self::release).
    ///
    /// # Cancel safety
    /// Same as [`release`](Self::release).
    pub async fn add_permits(&self, permits: i64) -> Result<(), Error> {
        operations::add(&self.queue, permits).await
    }

    /// Acquires all available permits, and returns how many there were.
    ///
    /// # Errors
    /// The errors of [`try_set_permits`](Self::try_set_permits). Check [`Error::effect`] before you retry, because the
    /// number of permits may have changed.
    ///
    /// # Cancel safety
    /// The permits may or may not have been drained.
    pub async fn drain_permits(&self) -> Result<u32, Error> {
        operations::drain(&self.queue).await
    }

    /// Returns the number of available permits, which may be negative.
    ///
    /// # Errors
    /// The errors of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancel safety
    /// Cancelling has no side effects.
    pub async fn available_permits(&self) -> Result<i64, Error> {
        Ok(operations::count(&self.queue).await?.available)
    }

    /// Removes the semaphore, and returns whether it existed.
    ///
    /// Waiters keep waiting until permits are set again.
    ///
    /// # Errors
    /// The errors of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancel safety
    /// The semaphore may or may not have been removed.
    pub async fn remove(&self) -> Result<bool, Error> {
        operations::remove(&self.queue).await
    }
}

/// Makes a busy error say that the permits may never have been set, because the server's reply does not show that.
const fn note_missing_permits(mut error: Error) -> Error {
    if let Some(cause) = error.busy_cause_mut() {
        *cause = BusyCause::PermitsTakenOrNotSet;
    }
    error
}
