//! The multi mutex.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::guard::hold_methods;
use super::hold_handle::{HoldHandle, token_of};
use super::options::{Options, QueueRef, hold_options};
use crate::base::name::Name;
use crate::base::token::Token;
use crate::error::Error;
use crate::keeper::Keeper;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// The maximum number of names. It keeps one script from blocking the server for long.
const MAX_NAMES: usize = 100;

/// Several mutexes that are acquired together or not at all.
///
/// Each name is the same lock as the [`Mutex`](crate::Mutex) of that name in Redisson's layout. A multi mutex therefore
/// excludes such mutexes, and Redisson's locks and multi-locks. All names share one lease and are renewed together.
///
/// # What it promises
/// The promises of [`Mutex`](crate::Mutex) apply to all names at once. A failed attempt keeps none of the names, so
/// overlapping sets cannot deadlock, whatever the order of their names. Waiters for different sets are not ordered.
/// Under steady load, a large set waits longer than a small one.
///
/// One script acquires all names, at most 100. On a **cluster** this applies to names in the same hash slot, such as
/// `{orders}:1` and `{orders}:2`. Other names are acquired slot by slot in ascending order, and released at once if one
/// is busy. Some names are then held briefly, which can make another caller's [`try_lock`](Self::try_lock) fail.
///
/// On **etcd and ZooKeeper**, one transaction covers all names. On ZooKeeper, a failed attempt also occupies the free
/// names briefly. A contended name is never free there, so a waiter that has lost two turns queues for all names at
/// once. It gives that up after a second, and after twice as long each further time, up to 32 seconds.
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
    /// Returns a handle that acquires the [mutexes](Self::mutex) `names` together or not at all.
    ///
    /// Order and duplicates do not matter. See [`MultiMutex`] for the promises.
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
        let names = checked(self, names);
        MultiMutex {
            options: Options::default(),
            queue: QueueRef(names.map(|names| self.core.queue_of_all(names))),
        }
    }
}

impl MultiMutex {
    hold_options!();

    /// Acquires all names, waiting until they are available.
    ///
    /// # Errors
    /// The errors of [`Mutex::lock`](crate::Mutex::lock). [`Error::Busy`] and [`Error::WrongKind`] contain the name
    /// that caused them, and [`Error::TimedOut`] contains all names. [`Error::Invalid`] is also returned for no names
    /// or too many.
    ///
    /// # Cancelling
    /// The caller leaves the queue. A late grant is released in the background.
    ///
    /// # Failover
    /// The call keeps waiting on the new master or leader. As with a single mutex, a Redis master that had not received
    /// a grant can grant the lock again.
    pub async fn lock(&self) -> Result<MultiMutexGuard, Error> {
        let request = self.options.waiting()?;
        Ok(MultiMutexGuard(self.queue.get()?.acquire(&request).await?))
    }

    /// Makes one attempt to acquire all names, without waiting for their holders.
    ///
    /// # Errors
    /// [`Error::Busy`] with the first name that is held, and the other errors of [`lock`](Self::lock).
    ///
    /// # Cancelling
    /// A late grant is released in the background.
    pub async fn try_lock(&self) -> Result<MultiMutexGuard, Error> {
        let request = self.options.trying()?;
        Ok(MultiMutexGuard(self.queue.get()?.acquire(&request).await?))
    }

    /// Runs `work` under all names, and cancels it if the hold is lost. See [`Mutex::run`](crate::Mutex::run).
    ///
    /// # Errors
    /// The errors of [`Mutex::run`](crate::Mutex::run).
    ///
    /// # Cancelling
    /// The work is dropped, and then the hold is released in the background.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let both = keeper.multi_mutex(["a", "b"]);
    /// let fence = both.run(|hold| async move { hold.token_of("a") }).await?;
    /// assert!(fence.is_some());
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn run<F: Future>(&self, work: impl FnOnce(HoldHandle) -> F) -> Result<F::Output, Error> {
        self.lock().await?.run(work).await
    }
}

/// Validates, sorts and deduplicates the names.
fn checked(keeper: &Keeper, names: impl IntoIterator<Item: AsRef<str>>) -> Result<BTreeSet<Name>, Error> {
    let names = names.into_iter().map(|name| keeper.core.name(name.as_ref()));
    let names: BTreeSet<Name> = names.collect::<Result<_, _>>()?;
    let detail = match names.len() {
        0 => "a multi mutex needs at least one name".to_owned(),
        1..=MAX_NAMES => return Ok(names),
        count => {
            format!("a multi mutex takes at most {MAX_NAMES} names, not {count}; use one name for a group of resources")
        }
    };
    Err(Error::invalid("name", detail))
}

/// A held [`MultiMutex`]. Dropping the guard releases all names and wakes their waiters.
///
/// If one name is lost, the whole guard is lost. [`unlock`](Self::unlock) and dropping release the remaining names.
/// `unlock` returns [`Error::Lost`] if any name was missing on the server.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkeeper::{Keeper, Unlocked};
///
/// let both = Keeper::embedded().multi_mutex(["b", "a"]).lock().await?;
/// assert!(both.names().eq(["a", "b"]));
/// assert!(both.token("a").is_some() && both.token("c").is_none());
/// assert_eq!(both.unlock().await?, Unlocked::Freed);
/// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
/// ```
#[must_use = "the locks are released at once if the guard is unused"]
pub struct MultiMutexGuard(pub(crate) Arc<GuardInner>);

hold_methods!(MultiMutexGuard without name);

impl MultiMutexGuard {
    /// The names, sorted and without duplicates.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.hold.members().map(|(name, _)| name)
    }

    /// The fencing token of `name`, or `None` if this guard does not hold it.
    ///
    /// Send the token with every write to the resource that the name protects.
    #[must_use]
    pub fn token(&self, name: impl AsRef<str>) -> Option<Token> {
        token_of(&self.0.hold, name.as_ref())
    }

    /// Every name with its fencing token.
    pub fn tokens(&self) -> impl Iterator<Item = (&str, Token)> {
        self.0.hold.members()
    }
}
