mod counting;
mod force;
mod operations;
mod permit;

use std::time::Duration;

pub use counting::CountingSemaphore;
pub use permit::SemaphorePermit;

use super::options::{Options, hold_options};
use super::queue_ref::QueueRef;
use crate::engine::{Action, SEMAPHORE};
use crate::error::{Error, PermitsError};
use crate::keeper::Keeper;
use crate::service::request::Request;

/// The most permits in one hold: each has an id of its own, and one step takes or renews them all.
const MAX_HELD: u32 = 1_000;

/// A number of permits by name, shared by every process: at most that many are held at a time. Each is leased.
///
/// The number of permits is stored on the server, and somebody has to set it once: [`try_set_permits`](Self::try_set_permits).
/// Until then there are none, and who acquires waits. A permit that is held is renewed in the background, as a lock is; if its
/// holder dies, it is available again when its lease is over. This is Redisson's `RPermitExpirableSemaphore`, and Java services
/// share the permits.
///
/// Callers of one process stand in one line, first come first served, and only the first of them asks the server: who wants
/// many permits is not passed over by those who wait for few. Calls that do not wait ([`try_acquire`](Self::try_acquire)) take what is free, past
/// those who wait. Between processes there is no order.
///
/// # What it promises
/// No more permits are held than were set, by holders that go by their deadlines, as long as the server neither loses data nor
/// steps its clock, and whoever lowers the number waits until enough were given back. After a **failover** to a replica that
/// had not heard of a grant, a permit can be granted twice. There are no fencing tokens, since holds do not exclude each other.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::Keeper;
///
/// let keeper = Keeper::embedded();
/// let semaphore = keeper.semaphore("workers");
/// semaphore.try_set_permits(3).await?;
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
pub struct Semaphore {
    queue: QueueRef,
    options: Options,
}

impl Keeper {
    /// The semaphore of this name, whose permits are leased: renewed while they are held, and back after a crash.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let semaphore = keeper.semaphore("workers");
    /// assert!(semaphore.try_set_permits(1).await?);
    /// let permit = semaphore.acquire().await?;
    /// assert!(semaphore.try_acquire().await.is_err());
    /// # drop(permit); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn semaphore(&self, name: impl AsRef<str>) -> Semaphore {
        Semaphore {
            options: Options::default(),
            queue: QueueRef::new(self, &SEMAPHORE, name.as_ref()),
        }
    }
}

impl Semaphore {
    hold_options!();

    /// Acquires one permit, waiting for it if need be.
    ///
    /// # Errors
    /// [`Error::TimedOut`] if the [wait](Self::wait) ended first ([`Error::Busy`] if the wait is zero); [`Error::Unreachable`] if the
    /// server did not answer within the wait, or, with no wait set, for ten seconds
    /// ([`KeeperBuilder::unreachable_after`](crate::KeeperBuilder::unreachable_after)); [`Error::WrongKind`] if the key is something
    /// else; [`Error::Refused`]; and [`Error::Name`] or [`Error::Lease`], before anything is sent.
    ///
    /// # Cancelling
    /// Dropping the future leaves the line. A grant that comes all the same is given back in the background.
    pub async fn acquire(&self) -> Result<SemaphorePermit, Error> {
        self.acquire_many(1).await
    }

    /// Acquires so many permits in one hold, all of them or none, waiting for them if need be. At most 1000 at a time.
    ///
    /// # Errors
    /// [`Error::Permits`] for none or too many, before anything is sent; else those of [`acquire`](Self::acquire).
    ///
    /// # Cancelling
    /// As [`acquire`](Self::acquire).
    pub async fn acquire_many(&self, permits: u32) -> Result<SemaphorePermit, Error> {
        self.take(permits, self.options.waiting()?).await
    }

    /// Acquires one permit if there is one now: exactly one full attempt.
    ///
    /// # Errors
    /// [`Error::Busy`] if none is available; else as [`acquire`](Self::acquire). An unreachable server is never "busy".
    ///
    /// # Cancelling
    /// A grant that comes all the same is given back in the background.
    pub async fn try_acquire(&self) -> Result<SemaphorePermit, Error> {
        self.try_acquire_many(1).await
    }

    /// Acquires so many permits in one hold if there are so many now.
    ///
    /// # Errors
    /// [`Error::Permits`] for none or too many, before anything is sent; else those of [`try_acquire`](Self::try_acquire).
    ///
    /// # Cancelling
    /// As [`try_acquire`](Self::try_acquire).
    pub async fn try_acquire_many(&self, permits: u32) -> Result<SemaphorePermit, Error> {
        self.take(permits, self.options.trying()?).await
    }

    async fn take(&self, permits: u32, request: Request) -> Result<SemaphorePermit, Error> {
        match permits {
            0 => return Err(PermitsError::None.into()),
            1..=MAX_HELD => {}
            wanted => return Err(PermitsError::TooMany { wanted, max: MAX_HELD }.into()),
        }
        let inner = self.queue.get()?.acquire(&request.of(permits)).await?;
        Ok(SemaphorePermit(inner))
    }

    /// Sets the number of permits if it was never set; tells whether it did. What is set stays until it is
    /// [removed](Self::remove).
    ///
    /// # Errors
    /// [`Error::Permits`] for more than 2^31 - 1, before anything is sent; [`Error::WrongKind`] if the key is something else;
    /// [`Error::Unreachable`], [`Error::Refused`], [`Error::Name`].
    ///
    /// # Cancelling
    /// The number may or may not have been set.
    pub async fn try_set_permits(&self, permits: u32) -> Result<bool, Error> {
        operations::try_set(&self.queue, permits, None).await
    }

    /// As [`try_set_permits`](Self::try_set_permits), for a semaphore that ends by itself after `ttl`, whoever holds permits of
    /// it: for names that are used once.
    ///
    /// # Errors
    /// [`Error::Permits`] for a life below a millisecond or beyond a year; else those of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancelling
    /// As [`try_set_permits`](Self::try_set_permits).
    pub async fn try_set_permits_for(&self, permits: u32, ttl: Duration) -> Result<bool, Error> {
        operations::try_set(&self.queue, permits, Some(ttl)).await
    }

    /// Sets the number of permits, those that are held counted in. If more are held than that, the number that is available is
    /// below zero until enough were given back.
    ///
    /// # Errors
    /// Those of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancelling
    /// The number may or may not have been set.
    pub async fn set_permits(&self, permits: u32) -> Result<(), Error> {
        let action = Action::SetPermits(operations::checked(permits)?);
        operations::perform(&self.queue, action, "setting permits").await?;
        Ok(())
    }

    /// Adds permits, or takes some away if the number is negative. A semaphore that was never set counts as having none.
    ///
    /// # Errors
    /// Those of [`try_set_permits`](Self::try_set_permits); where the effect is possible, they may have been added.
    ///
    /// # Cancelling
    /// They may or may not have been added.
    pub async fn add_permits(&self, permits: i32) -> Result<(), Error> {
        operations::add(&self.queue, permits.into()).await
    }

    /// Takes away all permits that are available now, and tells how many. They are nobody's: the semaphore has so many less,
    /// until some are [added](Self::add_permits) or [set](Self::set_permits). Those that are held stay so, and come back.
    ///
    /// # Errors
    /// Those of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancelling
    /// They may or may not have been taken away.
    pub async fn drain_permits(&self) -> Result<u32, Error> {
        operations::drain(&self.queue).await
    }

    /// How many permits are available; below zero if the number was lowered by more than were available.
    ///
    /// # Errors
    /// Those of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancelling
    /// Nothing changes.
    pub async fn available_permits(&self) -> Result<i64, Error> {
        Ok(operations::count(&self.queue).await?.0)
    }

    /// How many permits are held, by whichever process.
    ///
    /// # Errors
    /// Those of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancelling
    /// Nothing changes.
    pub async fn acquired_permits(&self) -> Result<i64, Error> {
        Ok(operations::count(&self.queue).await?.1)
    }

    /// How many permits there are, available and held together.
    ///
    /// # Errors
    /// Those of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancelling
    /// Nothing changes.
    pub async fn permits(&self) -> Result<i64, Error> {
        let (available, acquired) = operations::count(&self.queue).await?;
        Ok(available + acquired)
    }

    /// Removes the semaphore with all that is held of it; tells whether there was one. Holders learn that their permits are lost
    /// at their next renewal. Who waits goes on waiting, until permits are set again.
    ///
    /// # Errors
    /// Those of [`try_set_permits`](Self::try_set_permits).
    ///
    /// # Cancelling
    /// It may or may not have been removed.
    pub async fn remove(&self) -> Result<bool, Error> {
        operations::remove(&self.queue).await
    }
}
