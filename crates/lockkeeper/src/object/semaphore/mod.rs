//! The handle and the guard of the semaphore whose permits are leased.
//!
//! Permits are acquired through a wait queue and renewed like a lock. `counting.rs` has the other kind of semaphore,
//! whose permits have no lease. Both kinds read and change their number of permits through `operations.rs`.

mod counting;
mod operations;

use std::sync::Arc;
use std::time::Duration;

pub use counting::CountingSemaphore;

use self::operations::PermitCounts;
use super::guard_methods::hold_methods;
use super::options::{Options, QueueRef, hold_options, name_method};
use crate::engine::{Action, SEMAPHORE};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::service::attempt::Request;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// The maximum number of permits in one hold. Each has its own id, and one script acquires or renews them all.
const MAX_HELD: u32 = 1_000;

/// A distributed semaphore whose permits are leased.
///
/// Declare the number of permits with [`permits`](Self::permits). Otherwise the handle uses the number on the server,
/// and its callers wait if there is none. A held permit is renewed in the background like a lock. If its holder
/// crashes, the permit becomes available when its lease expires. On Redis, the semaphore is compatible with Redisson's
/// `RPermitExpirableSemaphore`, so Java services can share the permits. On a quorum, its calls fail with
/// [`Error::Unsupported`].
///
/// Permit counts are `u32`, or `i64` where they can be negative.
///
/// # Fairness
/// Waiters take turns, so a call for many permits is not starved by later calls for fewer. Those calls wait behind it
/// instead, as in tokio. **There is no strict arrival order.** [`try_acquire`](Self::try_acquire) and Redisson take any
/// available permit, and a steady stream of such calls can starve a waiter.
///
/// # What it promises
/// The number of held permits never exceeds the total, provided that holders respect their deadlines, the server does
/// not lose data and its clock does not jump. Lowering the total takes full effect once enough permits are released.
/// After a **failover** to a replica that had not received a grant, a permit can be granted twice. There are no fencing
/// tokens, because permits are not exclusive.
///
/// On **etcd and ZooKeeper**, a grant survives the loss of any minority of the servers. On **PostgreSQL**, it survives
/// a restart, and a [safe failover](crate::guide::postgres#when-the-server-fails). On all three, a crashed holder's
/// permits become available when its [lease](crate::guide::etcd_and_zookeeper#sessions) expires. On these stores, an
/// attempt to acquire first adds its permits, and removes them again if they exceed the total. So `acquired_permits`
/// may briefly include the permits of an attempt that then finds the semaphore busy. On ZooKeeper, Curator's
/// `InterProcessSemaphoreV2` can share the permits, and must be given the same total.
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::Keeper;
///
/// let keeper = Keeper::embedded();
/// let semaphore = keeper.semaphore("lock:workers").permits(3);
///
/// let permit = semaphore.acquire().await?;
/// let more = semaphore.acquire_many(2).await?;
/// assert!(semaphore.try_acquire().await.is_err());
/// drop(more);
/// permit.unlock().await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until a permit is acquired"]
#[doc(alias("RPermitExpirableSemaphore"))]
pub struct Semaphore {
    queue: QueueRef,
    options: Options,
}

impl Keeper {
    /// Returns a handle to the semaphore `name`, whose leased permits are recovered after a crash.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let semaphore = keeper.semaphore("lock:workers").permits(1);
    /// let permit = semaphore.acquire().await?;
    /// assert!(semaphore.try_acquire().await.is_err());
    /// # drop(permit); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn semaphore(&self, name: impl AsRef<str>) -> Semaphore {
        Semaphore {
            options: Options::of(self),
            queue: QueueRef::new(self, &SEMAPHORE, name.as_ref()),
        }
    }
}

impl Semaphore {
    name_method!(queue);
    hold_options!();

    /// Declares the total number of permits, from 1 to 2^31 - 1.
    ///
    /// Each attempt to acquire through this handle sets the total on the server to this number, in the same request. So
    /// the first acquire creates the semaphore, applies a changed number, or restores it after data loss. Lowering the
    /// total does not revoke held permits. Callers then wait until fewer than `total` are held. Within one keeper, the
    /// latest call's total also replaces those of the queued calls. One that wants more fails with [`Error::Invalid`].
    /// A change reaches the server at once, even from behind other waiters, and costs none of them its place.
    ///
    /// On Redis, the total replaces a different number only if that is known to be a semaphore's: permits are held, or
    /// Lockkeeper has set or declared the total within the last 40 days. Otherwise the number may be your application's
    /// data, so the acquire fails with [`Error::WrongKind`] and writes nothing. An equal number is adopted.
    ///
    /// The declaration overrides [`set_permits`](Self::set_permits) and all other changes to the total. The
    /// [guide](crate::guide::semaphores#the-number-of-permits) covers clients that disagree, as in a rolling deploy.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let old = keeper.semaphore("lock:exports").permits(1).acquire().await?;
    /// // The next version of the service allows five.
    /// let new = keeper.semaphore("lock:exports").permits(5).acquire().await?;
    /// assert_eq!(keeper.semaphore("lock:exports").available_permits().await?, 3);
    /// # drop((old, new)); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub const fn permits(mut self, total: u32) -> Self {
        self.options.total_permits = Some(total);
        self
    }

    /// Acquires one permit, waiting until it is available.
    ///
    /// # Errors
    /// - [`Error::TimedOut`] if the [wait timeout](Self::max_wait) is reached, or [`Error::Busy`] if that timeout is
    ///   zero. [`Error::is_busy`] tells a busy name from a slow server.
    /// - [`Error::AttemptsExhausted`] if the [attempts](crate::Polling::attempts) are limited and run out first.
    /// - [`Error::Unreachable`] if the server [stays silent](crate::guide::timeouts#when-a-call-gives-up).
    /// - [`Error::WrongKind`] if the key holds another kind of object, or a number that the
    ///   [declared total](Self::permits) may not replace.
    /// - [`Error::Unconfirmed`] if too few replicas confirm the grant.
    /// - [`Error::Refused`] if the server replies with an error.
    /// - [`Error::Invalid`] if the name or the lease is invalid, or if the [declared total](Self::permits) is out of
    ///   range or less than the call asks for.
    /// - [`Error::Unsupported`], [`Error::Tls`] or [`Error::Closed`].
    ///
    /// # Cancel safety
    /// The caller leaves the queue. If the server grants the request anyway, the keeper releases the grant in the
    /// background.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// // Declare the total. A new semaphore has no permits, so the call would wait.
    /// let exports = lockkeeper::Keeper::embedded().semaphore("lock:exports").permits(3);
    ///
    /// let permit = exports.acquire().await?;
    /// assert_eq!(exports.available_permits().await?, 2);
    ///
    /// permit.unlock().await?;
    /// assert_eq!(exports.available_permits().await?, 3);
    /// # Ok(()) }
    /// ```
    pub async fn acquire(&self) -> Result<SemaphorePermit, Error> {
        self.acquire_many(1).await
    }

    /// Acquires 1 to 1000 permits at once, waiting until enough are available.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `permits` is out of range, in which case no request is sent. Otherwise the errors of
    /// [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    /// Same as [`acquire`](Self::acquire).
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let exports = lockkeeper::Keeper::embedded().semaphore("lock:exports").permits(4);
    ///
    /// // Ask for all in one call. Two callers that take them one by one can deadlock with two each.
    /// let permits = exports.acquire_many(3).await?;
    /// assert_eq!(permits.num_permits(), 3);
    /// assert_eq!(exports.available_permits().await?, 1);
    /// # Ok(()) }
    /// ```
    pub async fn acquire_many(&self, permits: u32) -> Result<SemaphorePermit, Error> {
        self.take(permits, self.options.waiting()?).await
    }

    /// Makes one attempt to acquire a permit, without waiting for it.
    ///
    /// Unlike tokio's `try_acquire`, it takes an available permit even if other callers are waiting.
    ///
    /// # Errors
    /// [`Error::Busy`] if no permit is available, and the other errors of [`acquire`](Self::acquire). An unreachable
    /// server is never reported as busy.
    ///
    /// # Cancel safety
    /// If the server grants the request anyway, the keeper releases the grant in the background.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let exports = lockkeeper::Keeper::embedded().semaphore("lock:exports").permits(1);
    /// let _running = exports.acquire().await?;
    ///
    /// let status = match exports.try_acquire().await {
    ///     Ok(_permit) => 200, // the permit is held only within this arm
    ///     Err(error) if error.is_busy() => 429,
    ///     Err(_) => 503,
    /// };
    /// assert_eq!(status, 429);
    /// # Ok(()) }
    /// ```
    pub async fn try_acquire(&self) -> Result<SemaphorePermit, Error> {
        self.try_acquire_many(1).await
    }

    /// Makes one attempt to acquire 1 to 1000 permits at once, without waiting for them.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `permits` is out of range, in which case no request is sent. Otherwise the errors of
    /// [`try_acquire`](Self::try_acquire).
    ///
    /// # Cancel safety
    /// Same as [`try_acquire`](Self::try_acquire).
    pub async fn try_acquire_many(&self, permits: u32) -> Result<SemaphorePermit, Error> {
        self.take(permits, self.options.trying()?).await
    }

    async fn take(&self, permits: u32, request: Request) -> Result<SemaphorePermit, Error> {
        self.check(permits)?;
        let inner = self.queue.get()?.acquire(&request.with_permits(permits)).await?;
        Ok(SemaphorePermit(inner))
    }

    /// Converts this handle into a member of a multi lock.
    ///
    /// The member asks for one permit. If the declared total does not allow that, the returned `QueueRef` stores the
    /// error.
    pub(super) fn into_member(self) -> (QueueRef, Options) {
        let check = self.check(1);
        (self.queue.with_check(check), self.options)
    }

    /// Checks the declared total, and that `permits` is at least one and exceeds neither that total nor [`MAX_HELD`].
    fn check(&self, permits: u32) -> Result<(), Error> {
        let total = self.options.total_permits.unwrap_or(MAX_HELD);
        if operations::checked(total)? == 0 {
            return Err(operations::invalid("the total must be at least one permit"));
        }
        if operations::at_most(permits.into(), total.min(MAX_HELD))? == 0 {
            return Err(operations::invalid("at least one permit must be requested"));
        }
        Ok(())
    }

    /// Sets the number of permits unless the semaphore exists, and returns whether the number was set.
    ///
    /// The semaphore stays on the server until it is [removed](Self::remove).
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
    /// It expires even while permits are held. Use this for names that are needed only once. On PostgreSQL, etcd and
    /// ZooKeeper, the wall clocks of the clients decide when it expires.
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

    /// Sets the total number of permits, including those that are held.
    ///
    /// If more permits are held than the new total allows, the number of available permits is negative until enough are
    /// released.
    ///
    /// # Errors
    /// The errors of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancel safety
    /// The number may or may not have been set.
    pub async fn set_permits(&self, permits: u32) -> Result<(), Error> {
        let action = Action::SetPermits(operations::checked(permits)?);
        self.queue.operate(action, "setting permits").await?;
        Ok(())
    }

    /// Adds up to 2^31 - 1 permits, or removes up to that many if `permits` is negative.
    ///
    /// The number of available permits may become negative. A semaphore that does not exist starts at zero.
    ///
    /// # Errors
    /// [`Error::Unconfirmed`] if too few replicas confirm it, and the errors of
    /// [`try_set_permits`](Self::try_set_permits). Check [`Error::effect`] before you retry, because the number of
    /// permits may have changed.
    ///
    /// # Cancel safety
    /// The permits may or may not have been added.
    pub async fn add_permits(&self, permits: i64) -> Result<(), Error> {
        operations::add(&self.queue, permits).await
    }

    /// Removes all available permits, and returns how many there were.
    ///
    /// This lowers the total until permits are [added](Self::add_permits) or [set](Self::set_permits). Held permits are
    /// not affected, and become available when they are released.
    ///
    /// # Errors
    /// The errors of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancel safety
    /// The permits may or may not have been drained.
    pub async fn drain_permits(&self) -> Result<u32, Error> {
        operations::drain(&self.queue).await
    }

    /// Returns the number of available permits. It is negative if more are held than the total allows.
    ///
    /// It is the [total](Self::total_permits) minus the permits that all processes hold.
    ///
    /// # Errors
    /// The errors of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancel safety
    /// Cancelling has no side effects.
    pub async fn available_permits(&self) -> Result<i64, Error> {
        Ok(self.count().await?.available)
    }

    /// Returns the number of permits held by all processes.
    ///
    /// # Errors
    /// The errors of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancel safety
    /// Cancelling has no side effects.
    pub async fn acquired_permits(&self) -> Result<u32, Error> {
        Ok(operations::count(&self.queue).await?.acquired)
    }

    /// Returns the total number of permits, available or held.
    ///
    /// A handle that [declares a total](Self::permits) reports that total, and does not store it. Any other handle
    /// reports the number on the server, which is 0 until it is set. That number is negative if
    /// [`add_permits`](Self::add_permits) has removed more permits than there were.
    ///
    /// # Errors
    /// The errors of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancel safety
    /// Cancelling has no side effects.
    pub async fn total_permits(&self) -> Result<i64, Error> {
        let permits = self.count().await?;
        Ok(permits.available + i64::from(permits.acquired))
    }

    /// Counts the permits as the next acquire of this handle would, which applies its declared total first.
    async fn count(&self) -> Result<PermitCounts, Error> {
        let Some(total) = self.options.total_permits else {
            return operations::count(&self.queue).await;
        };
        operations::checked(total)?;

        let acquired = self.acquired_permits().await?;
        let available = i64::from(total) - i64::from(acquired);
        Ok(PermitCounts { available, acquired })
    }

    /// Removes the semaphore along with its held permits, and returns whether it existed.
    ///
    /// Holders are not counted any more, and may not notice the loss before their next renewal. Waiters keep waiting
    /// until permits are set again. A waiter that [declares the total](Self::permits) does that itself, and so creates
    /// the semaphore again.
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

/// One or more held permits of a [`Semaphore`].
///
/// You can send this guard to another task and release it there. **Dropping** it releases the permits in the
/// background. That never blocks or panics, and needs no runtime. To wait for the release, call
/// [`unlock`](Self::unlock).
///
/// A permit is never returned twice. If it has already expired or been released by force, `unlock` returns
/// [`Error::Lost`].
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::Keeper;
///
/// let semaphore = Keeper::embedded().semaphore("lock:workers");
/// semaphore.try_set_permits(4).await?;
/// let permit = semaphore.acquire_many(3).await?;
/// assert_eq!((permit.num_permits(), permit.ids().count()), (3, 3));
/// permit.unlock().await?;
/// assert_eq!(semaphore.available_permits().await?, 4);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "the permit is released at once if it is unused; write `let _permit = ..`, not `let _ = ..`"]
pub struct SemaphorePermit(pub(crate) Arc<GuardInner>);

hold_methods!(shared SemaphorePermit);

impl SemaphorePermit {
    /// The number of permits that this guard holds.
    #[must_use]
    pub fn num_permits(&self) -> u32 {
        self.ids().count().try_into().unwrap_or(MAX_HELD)
    }

    /// The permit ids in Redisson's format, 32 hexadecimal digits each.
    ///
    /// Anyone who knows an id can release its permit, so keep the ids out of logs.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.hold.owner().permits()
    }
}
