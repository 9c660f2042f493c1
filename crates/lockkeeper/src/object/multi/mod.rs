mod guard;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub use guard::MultiMutexGuard;

use super::hold_handle::HoldHandle;
use super::mutex::{RunOutcome, run_under};
use super::options::{Options, hold_options};
use crate::base::lease::Lease;
use crate::base::name::Name;
use crate::error::{Error, NameError};
use crate::keeper::Keeper;
use crate::service::core::Core;
use crate::service::wait_queue::WaitQueue;
use crate::service::waiting::Polling;

/// The most names in one script, so that it does not keep the server from others for long.
const MOST_NAMES: usize = 100;

/// Several locks by name, taken together or not at all.
///
/// Each name is the same lock as a [`Mutex`](crate::Mutex) of it in Redisson's layout: such mutexes, Java's locks and Java's
/// multi-locks exclude each other with it. There is one lease for all, renewed together.
///
/// # What it promises
/// Those of [`Mutex`](crate::Mutex), for all names at once. Who is refused keeps none of them: overlapping sets never wait
/// for each other in a ring, in whatever order their names are given, and [`try_lock`](Self::try_lock) is one full attempt at all of
/// them. There is no order among waiters of different sets: under a steady load on its names, a set of many waits longer
/// than one of few.
///
/// All names are taken in one script. On a **cluster** that is so for names that share a hash slot, such as `{orders}:1` and
/// `{orders}:2`; others are taken slot by slot, always in the order of the slots, and given back at once if one is refused.
/// Until then a part is held for a moment, and [`try_lock`](Self::try_lock) of somebody else may be told that it is busy. At most
/// 100 names are taken together.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::Keeper;
/// use std::time::Duration;
///
/// let keeper = Keeper::embedded();
/// let transfer = keeper.multi_mutex(["account:7", "account:9"]).wait(Duration::from_secs(5));
/// let guard = transfer.lock().await?;
/// let fences = (guard.token("account:7"), guard.token("account:9"));
/// assert!(fences.0.is_some() && fences.1.is_some());
/// guard.unlock().await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is locked"]
pub struct MultiMutex {
    options: Options,
    /// Where callers of this process meet, or why the names cannot be used: told by the first call.
    queue: Result<Arc<WaitQueue>, Error>,
}

impl Keeper {
    /// The locks of all these names, taken together or not at all; each is the same lock as [`mutex`](Self::mutex) of its name.
    ///
    /// The order of the names does not matter, nor does a name that comes twice. See [`MultiMutex`] for what it promises.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let both = keeper.multi_mutex(["account:7", "account:9"]).lock().await?;
    /// assert!(keeper.mutex("account:9").try_lock().await.is_err());
    /// both.unlock().await?;
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn multi_mutex(&self, names: impl IntoIterator<Item: AsRef<str>>) -> MultiMutex {
        MultiMutex::new(&self.core, names)
    }
}

impl MultiMutex {
    pub(crate) fn new(core: &Arc<Core>, names: impl IntoIterator<Item: AsRef<str>>) -> Self {
        Self {
            options: Options::default(),
            queue: checked(names)
                .map(|names| core.queue_of_all(names))
                .map_err(Error::from),
        }
    }

    hold_options!();

    /// Acquires all names, waiting for them if need be.
    ///
    /// # Errors
    /// Those of [`Mutex::lock`](crate::Mutex::lock). [`Error::Busy`] and [`Error::WrongKind`] tell the name that was in the way;
    /// [`Error::TimedOut`] tells all. [`Error::Name`] if a name cannot be used, if there is none, or if there are too many.
    ///
    /// # Cancelling
    /// Dropping the future leaves the line. A grant that comes all the same is given back in the background.
    ///
    /// # Failover
    /// Waiting goes on by looking again; as with a single lock, a server that had not heard of the grant can grant it twice.
    pub async fn lock(&self) -> Result<MultiMutexGuard, Error> {
        let request = self.options.waiting()?;
        Ok(MultiMutexGuard::new(self.queue()?.acquire(&request).await?))
    }

    /// Acquires all names if they are all free now: exactly one full attempt.
    ///
    /// # Errors
    /// [`Error::Busy`] with the first name that somebody else holds; else as [`lock`](Self::lock).
    ///
    /// # Cancelling
    /// A grant that comes all the same is given back in the background.
    pub async fn try_lock(&self) -> Result<MultiMutexGuard, Error> {
        let request = self.options.trying()?;
        Ok(MultiMutexGuard::new(self.queue()?.acquire(&request).await?))
    }

    /// Runs `work` while all names are held and cancels it when the hold is lost; see [`Mutex::run`](crate::Mutex::run).
    ///
    /// # Errors
    /// Those of [`lock`](Self::lock): the work was not started then.
    ///
    /// # Cancelling
    /// Dropping the future drops the work, then frees the names in the background.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let both = keeper.multi_mutex(["a", "b"]);
    /// let ran = both.run(|hold| async move { hold.token_of("a") < hold.token_of("b") }).await?;
    /// assert!(ran.value.is_some() && ran.lost.is_none());
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn run<W, F>(&self, work: W) -> Result<RunOutcome<F::Output>, Error>
    where
        W: FnOnce(HoldHandle) -> F,
        F: Future,
    {
        Ok(run_under(self.lock().await?.turn, work).await)
    }

    fn queue(&self) -> Result<&Arc<WaitQueue>, Error> {
        self.queue.as_ref().map_err(Clone::clone)
    }
}

/// The names, each once and in order, if they can be taken together.
fn checked(names: impl IntoIterator<Item: AsRef<str>>) -> Result<BTreeSet<Name>, NameError> {
    let names: BTreeSet<Name> = names
        .into_iter()
        .map(|name| Name::new(name.as_ref()))
        .collect::<Result<_, _>>()?;
    match names.len() {
        0 => Err(NameError::NoNames),
        count if count > MOST_NAMES => Err(NameError::TooMany {
            count,
            most: MOST_NAMES,
        }),
        _ => Ok(names),
    }
}
