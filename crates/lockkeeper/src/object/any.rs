//! The handle that acquires any one of several mutexes.
//!
//! This file validates the list of names. `service/sets/any.rs` finds a free name and acquires it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::mutex::MutexGuard;
use super::options::{Options, lease_options, sibling};
use crate::base::random::HashSet;
use crate::engine::{Layout, mutex_in};
use crate::error::{Error, InvalidInput};
use crate::keeper::Keeper;
use crate::service::attempt::WaitTimeout;
use crate::service::sets::acquire_any;
use crate::service::wait_queue::WaitQueue;

/// The maximum number of names. A waiting keeper has a subscription for each.
const MAX_NAMES: usize = 4_096;

/// A handle that acquires any one of up to 4,096 mutexes, whichever is free.
///
/// Use it to pick one of several interchangeable resources, such as a worker id, a GPU or a test database.
///
/// Each name is the ordinary [`Mutex`](crate::Mutex) of that name, with the same guarantees and fencing token. The
/// guard's [`name`](MutexGuard::name) says which one the caller got. If you only need to limit how many callers work at
/// once, use a [`Semaphore`](crate::Semaphore).
///
/// # Examples
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), lockkeeper::Error> {
/// let gpus = lockkeeper::Keeper::embedded().any_mutex(["lock:gpu:0", "lock:gpu:1"]);
/// let (one, other) = (gpus.lock().await?, gpus.lock().await?);
/// assert_ne!(one.name(), other.name());
/// assert!(gpus.try_lock().await.is_err());
/// # Ok(()) }
/// ```
///
/// # What it costs
/// A caller first tries a random name. If that is busy, the keeper reads a few others, and then the rest. If all are
/// busy, it subscribes to them, and releasing any of them wakes a waiter. The callers of one keeper that wait for the
/// same names share these reads and subscriptions. If it cannot subscribe, as on PostgreSQL behind a pooler, the keeper
/// polls instead.
///
/// A crashed holder sends no signal, so the keeper also reads the names again on a timer. With a thousand names, it may
/// notice an expired lock five seconds late.
///
/// Waiters are served in no particular order. Each waits in the queue of one name. A contended name may pass from
/// holder to holder without ever appearing free. So if the holder of a waiter's name stays the same while another name
/// changes hands, the waiter moves to that other name's queue.
#[derive(Clone)]
#[must_use = "a handle does nothing until it is locked"]
pub struct AnyMutex {
    options: Options,
    /// The wait queue of each name. Creating a handle never fails, so an invalid list is stored as the error that each
    /// call returns.
    queues: Result<Arc<[Arc<WaitQueue>]>, Error>,
}

impl Keeper {
    /// Returns a handle that acquires whichever of the [mutexes](Self::mutex) `names` is free.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.any_mutex((0..1024).map(|id| format!("worker:{id}"))).lock().await?;
    /// assert!(guard.name().starts_with("worker:"));
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn any_mutex(&self, names: impl IntoIterator<Item: AsRef<str>>) -> AnyMutex {
        AnyMutex {
            options: Options::of(self),
            queues: checked(self, names),
        }
    }
}

/// Returns the wait queue of each name. Rejects invalid and duplicate names, an empty list and too many names.
fn checked(keeper: &Keeper, names: impl IntoIterator<Item: AsRef<str>>) -> Result<Arc<[Arc<WaitQueue>]>, Error> {
    let mut queues = Vec::new();
    let mut seen = HashSet::default();
    for name in names {
        let name = keeper.core.name(name.as_ref())?;
        if !seen.insert(name.clone()) {
            let detail = format!("\"{name}\" is among the names twice; list it only once");
            return Err(Error::invalid(InvalidInput::Name, detail));
        }
        if seen.len() > MAX_NAMES {
            let detail = format!("there can be at most {MAX_NAMES} names to choose from; give each caller a part");
            return Err(Error::invalid(InvalidInput::Name, detail));
        }

        queues.push(keeper.core.queue(mutex_in(keeper.core.settings.layout), name));
    }

    if queues.is_empty() {
        return Err(Error::invalid(
            InvalidInput::Name,
            "there must be at least one name to choose from",
        ));
    }
    Ok(queues.into())
}

impl AnyMutex {
    lease_options!();

    /// Sets the wait timeout, as [`Mutex::max_wait`](crate::Mutex::max_wait) does.
    pub const fn max_wait(mut self, wait: Duration) -> Self {
        self.options.wait = Some(wait);
        self
    }

    /// Sets how the mutexes are stored, as [`Mutex::layout`](crate::Mutex::layout) does.
    ///
    /// In the plain layout, other libraries publish no message when they release. So the keeper notices those releases
    /// only when its timer fires.
    pub fn layout(mut self, layout: Layout) -> Self {
        if let Ok(queues) = &mut self.queues {
            *queues = queues.iter().map(|queue| sibling(queue, mutex_in(layout))).collect();
        }
        self
    }

    /// Acquires one of the mutexes, waiting until one is free.
    ///
    /// # Errors
    /// The errors of [`Mutex::lock`](crate::Mutex::lock). [`Error::Invalid`] is also returned if the list of names is
    /// empty, is too long or contains a duplicate. If the wait timeout is reached while reads of some names are
    /// failing, the call returns the error of those reads instead of [`Error::TimedOut`].
    ///
    /// # Cancel safety
    /// The caller stops waiting. If the server grants the request anyway, the keeper releases the grant in the
    /// background.
    pub async fn lock(&self) -> Result<MutexGuard, Error> {
        self.acquire(WaitTimeout::of_wait(self.options.wait)).await
    }

    /// Acquires any one of the mutexes that is currently free.
    ///
    /// Finding a free one can take several requests, each with its own timeout. The call skips busy names, but stops at
    /// the first attempt that fails with any other error.
    ///
    /// # Errors
    /// [`Error::Busy`] if every name was held, and the other errors of [`lock`](Self::lock).
    ///
    /// # Cancel safety
    /// If the server grants the request anyway, the keeper releases the grant in the background.
    pub async fn try_lock(&self) -> Result<MutexGuard, Error> {
        self.acquire(WaitTimeout::Try).await
    }

    #[inline]
    fn acquire(&self, wait_timeout: WaitTimeout) -> BoxFuture<'_, Result<MutexGuard, Error>> {
        Box::pin(async move {
            let queues = self.queues.clone()?;
            let request = self.options.request(wait_timeout)?;
            acquire_any(&queues, &request).await.map(MutexGuard)
        })
    }
}

impl fmt::Debug for AnyMutex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.queues.as_deref();
        let names = names.map(|queues| queues.iter().map(|queue| &queue.target.name).collect::<Vec<_>>());
        let mut output = f.debug_struct("AnyMutex");
        output.field("options", &self.options).field("names", &names).finish()
    }
}
