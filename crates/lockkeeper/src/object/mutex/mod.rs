mod guard;

use super::guard::{RunOutcome, run_under};
use super::hold_handle::HoldHandle;
use super::options::{Options, hold_options};
use super::queue_ref::QueueRef;
use crate::base::kind::ObjectKind;
use crate::base::owner::Owner;
use crate::engine::{FAIR_MUTEX, FENCED_MUTEX, Layout, MUTEX, ObjectSpec, mutex_in};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::service::waiting::SPINNING;
pub use guard::MutexGuard;

/// A lock by name, shared by every process that uses the same deployment and layout.
///
/// A handle is cheap to clone; its options are its own. Callers of one process stand in one line, first come first
/// served, and a hold passes from one to the next without asking the server as long as the turn budget allows.
///
/// # What it promises
/// Nobody else holds the lock until the guard's deadline, as long as the server neither loses data nor steps its clock,
/// and the deployment is one server. After the deadline somebody else may hold it: code that can be paused must send
/// the guard's [token](MutexGuard::token) along, and what it writes to must check it. On a **failover** to a replica that
/// had not heard of the grant, the lock can be granted twice.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, Lease};
/// use std::time::Duration;
///
/// let keeper = Keeper::embedded();
/// let mutex = keeper.mutex("order:1001").lease(Lease::fixed(Duration::from_secs(10))).wait(Duration::from_secs(5));
/// let guard = mutex.lock().await?;
/// assert!(mutex.try_lock().await.is_err());
/// guard.unlock().await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is locked"]
pub struct Mutex {
    pub(crate) options: Options,
    pub(crate) queue: QueueRef,
}

impl Keeper {
    /// The lock of this name. Making the handle costs nothing and asks nobody; a name that cannot be used is told by the
    /// first call on it.
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::new(self, &MUTEX, name.as_ref())
    }

    /// The lock of this name whose fencing tokens are on Redisson's own token key: Java's fenced lock reads them, and we read
    /// Java's.
    ///
    /// Its token key never expires, so tokens rise whoever takes the lock, and however long it rested. Every grant asks the
    /// server: a hold never passes from one local caller to the next.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.fenced_mutex("ledger").lock().await?;
    /// assert_eq!(keeper.inspect("ledger").await?.token, Some(guard.token()));
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn fenced_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::new(self, &FENCED_MUTEX, name.as_ref())
    }

    /// The lock of this name that serves callers of all processes in the order in which they came, Java's fair lock included.
    ///
    /// A waiter keeps its place however long it waits. One that died, or whose process stands still, holds up the others for
    /// one grace ([`KeeperBuilder::fair_grace`](crate::KeeperBuilder::fair_grace)), not for more. [`Mutex::try_lock`] overtakes nobody. Each unlock asks the
    /// server: a hold never passes from one local caller to the next.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let counter = keeper.fair_mutex("counter:3");
    /// let guard = counter.lock().await?;
    /// guard.unlock().await?;
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn fair_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex::new(self, &FAIR_MUTEX, name.as_ref())
    }

    /// The lock of this name that is waited for by asking again, with pauses that grow from 1 ms to 128 ms, a little of them at
    /// random, and without any message. [`Mutex::polling`] sets other pauses.
    ///
    /// For deployments without pub/sub, as Java's spin lock. It is the mutex of this name: all waiters take turns, however they wait.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.spin_mutex("seat:12").lock().await?;
    /// assert!(keeper.spin_mutex("seat:12").try_lock().await.is_err());
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn spin_mutex(&self, name: impl AsRef<str>) -> Mutex {
        self.mutex(name).polling(SPINNING)
    }
}

impl Mutex {
    fn new(keeper: &Keeper, spec: &'static ObjectSpec, name: &str) -> Self {
        Self {
            options: Options::default(),
            queue: QueueRef::new(keeper, spec, name),
        }
    }

    hold_options!();

    /// Sets the layout on the server, and so with whom the lock is shared. Locks of two layouts do not know each other.
    ///
    /// Only the plain mutex has a layout beside Redisson's: of another kind the first call tells [`Error::NoSuchLayout`].
    pub fn layout(mut self, layout: Layout) -> Self {
        if let Ok(queue) = self.queue.get()
            && queue.target.spec.layout != layout
        {
            self.queue = match queue.target.spec.kind {
                ObjectKind::Mutex => self.queue.with_spec(mutex_in(layout)),
                kind => QueueRef(Err(Error::NoSuchLayout { kind })),
            };
        }
        self
    }

    /// Acquires the lock, waiting for it if need be.
    ///
    /// # Errors
    /// [`Error::TimedOut`] if the [wait](Self::wait) ended while somebody else held it ([`Error::Busy`] if the wait is zero);
    /// [`Error::Unreachable`] if the server did not answer within the wait, or, with no wait set, for ten seconds
    /// ([`KeeperBuilder::unreachable_after`](crate::KeeperBuilder::unreachable_after)); [`Error::WrongKind`] if the key is something else; [`Error::Refused`]; and
    /// [`Error::Name`] or [`Error::Lease`], before anything is sent.
    ///
    /// # Cancelling
    /// Dropping the future leaves the line. A grant that comes all the same is given back in the background.
    ///
    /// # Failover
    /// Waiting goes on by looking again; see the type's promise for what a failover does to a hold.
    pub async fn lock(&self) -> Result<MutexGuard, Error> {
        let request = self.options.waiting()?;
        Ok(MutexGuard(self.queue.get()?.acquire(&request).await?))
    }

    /// Acquires the lock if it is free now: exactly one full attempt.
    ///
    /// # Errors
    /// [`Error::Busy`] if somebody else holds it; else as [`lock`](Self::lock). An unreachable server is never "busy".
    ///
    /// # Cancelling
    /// A grant that comes all the same is given back in the background.
    pub async fn try_lock(&self) -> Result<MutexGuard, Error> {
        let request = self.options.trying()?;
        Ok(MutexGuard(self.queue.get()?.acquire(&request).await?))
    }

    /// Runs `work` under the lock and cancels it when the hold is lost.
    ///
    /// The work gets a view of the hold, for its token and its remaining time. Its own value always comes back, beside the
    /// hold's fate and the outcome of the release. The lock is released only after the work's future is destroyed.
    ///
    /// Work that blocks its thread cannot be cancelled: it must look at [`HoldHandle::state`] itself.
    ///
    /// # Errors
    /// Those of [`lock`](Self::lock), if the lock was not acquired: the work was not started then.
    ///
    /// # Cancelling
    /// Dropping the future drops the work, then frees the lock in the background.
    ///
    /// ```
    /// # async fn example() -> Result<(), lockkeeper::Error> {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let outcome = keeper.mutex("report").run(|hold| async move { hold.token().get() }).await?;
    /// assert!(outcome.value.is_some() && outcome.lost.is_none());
    /// # Ok(()) }
    /// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
    /// ```
    pub async fn run<F: Future>(&self, work: impl FnOnce(HoldHandle) -> F) -> Result<RunOutcome<F::Output>, Error> {
        Ok(run_under(self.lock().await?.0, work).await)
    }

    /// Frees the lock whoever holds it, and wakes who waits for it. Tells whether it was held.
    ///
    /// The holder learns of it at its next renewal, at the latest at its deadline; until then two may act at once, and only
    /// the [fencing token](crate::Token) tells them apart. For an operator, not for a program.
    ///
    /// # Errors
    /// [`Error::WrongKind`] if the key is something else, which is left alone; [`Error::Name`], [`Error::Unreachable`],
    /// [`Error::Refused`].
    pub async fn force_unlock(&self) -> Result<bool, Error> {
        self.queue.force_release(None).await
    }

    /// Frees the lock if this owner still has it, as [`Keeper::inspect`](crate::Keeper::inspect) told it, and leaves it to anybody else. Tells whether it was
    /// so: what an operator saw may be over by the time that it is acted on.
    ///
    /// What [`force_unlock`](Self::force_unlock) says of the holder holds here too. For an operator, not for a program.
    ///
    /// # Errors
    /// Those of [`force_unlock`](Self::force_unlock); [`Error::OutcomeUnknown`] if the hold has ended and a reply was lost, so that it is
    /// not known whether this call ended it.
    ///
    /// # Cancelling
    /// It may or may not have been freed.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let mutex = keeper.mutex("job");
    /// let stuck = mutex.lock().await?;
    /// let seen = &keeper.inspect("job").await?.holders[0].owner;
    /// assert!(mutex.force_unlock_from(seen).await?);
    /// let next = mutex.lock().await?;
    /// assert!(!mutex.force_unlock_from(seen).await?);
    /// # drop((stuck, next));
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn force_unlock_from(&self, owner: &str) -> Result<bool, Error> {
        if self.queue.get()?.target.spec.layout == Layout::Redisson && !owner.contains(':') {
            // Nobody's: other objects keep something else under such a field.
            return Ok(false);
        }
        self.queue.force_release(Some(Owner::from_text(owner))).await
    }
}
