mod guard;

use std::collections::BTreeSet;

pub use guard::MultiMutexGuard;

use super::guard::{RunOutcome, run_under};
use super::hold_handle::HoldHandle;
use super::options::{Options, hold_options};
use super::queue_ref::QueueRef;
use crate::base::name::Name;
use crate::error::{Error, NameError};
use crate::keeper::Keeper;

/// The most names in one script, so that it does not keep the server from others for long.
const MAX_NAMES: usize = 100;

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
    queue: QueueRef,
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
        let names = checked(names).map_err(Error::from);
        MultiMutex {
            options: Options::default(),
            queue: QueueRef(names.map(|names| self.core.queue_of_all(names))),
        }
    }
}

impl MultiMutex {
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
        Ok(MultiMutexGuard(self.queue.get()?.acquire(&request).await?))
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
        Ok(MultiMutexGuard(self.queue.get()?.acquire(&request).await?))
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
    /// let outcome = both.run(|hold| async move { hold.token_of("a") < hold.token_of("b") }).await?;
    /// assert!(outcome.value.is_some() && outcome.lost.is_none());
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn run<F: Future>(&self, work: impl FnOnce(HoldHandle) -> F) -> Result<RunOutcome<F::Output>, Error> {
        Ok(run_under(self.lock().await?.0, work).await)
    }
}

/// The names, each once and in order, if they can be taken together.
fn checked(names: impl IntoIterator<Item: AsRef<str>>) -> Result<BTreeSet<Name>, NameError> {
    let names = names.into_iter().map(|name| Name::new(name.as_ref()));
    let names: BTreeSet<Name> = names.collect::<Result<_, _>>()?;
    match names.len() {
        0 => Err(NameError::NoNames),
        count if count > MAX_NAMES => Err(NameError::TooMany { count, max: MAX_NAMES }),
        _ => Ok(names),
    }
}
