//! The guard of leased permits.

use std::sync::Arc;

use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// One or more held permits of a [`Semaphore`](crate::Semaphore).
///
/// You can send this guard to another task and release it there. **Dropping** it releases the permits in the
/// background. That never blocks or panics, and needs no runtime. To wait for the release, call
/// [`unlock`](Self::unlock).
///
/// A permit is never returned twice. If it has already expired or been released by force, `unlock` returns
/// [`Error::Lost`].
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::Keeper;
///
/// let semaphore = Keeper::embedded().semaphore("workers");
/// semaphore.try_set_permits(4).await?;
/// let permit = semaphore.acquire_many(3).await?;
/// assert_eq!((permit.num_permits(), permit.ids().count()), (3, 3));
/// permit.unlock().await?;
/// assert_eq!(semaphore.available_permits().await?, 4);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "the permit is released at once if it is unused"]
pub struct SemaphorePermit(pub(crate) Arc<GuardInner>);

hold_methods!(SemaphorePermit);

impl SemaphorePermit {
    /// The number of permits that this guard holds.
    #[must_use]
    pub fn num_permits(&self) -> usize {
        self.ids().count()
    }

    /// The permit ids in Redisson's format, 32 hexadecimal digits each.
    ///
    /// An id is enough to release its permit, so keep it out of logs.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.hold.owner().permits()
    }
}
