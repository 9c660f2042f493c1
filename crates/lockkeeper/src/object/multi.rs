//! The handle and the guard of the multi lock, which acquires several locks together.
//!
//! Each of those locks is a *member*. This file collects and validates the members. `service/sets/all.rs` acquires them
//! in a way that avoids deadlocks.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};

use super::guard::{Holds, all_of};
use super::guard_methods::hold_methods;
use super::mutex::Mutex;
use super::options::{Options, QueueRef, hold_options};
use super::rwlock::RwLock;
use super::semaphore::Semaphore;
use crate::base::name::Name;
use crate::base::random::HashSet;
use crate::base::token::Token;
use crate::engine::Layout;
use crate::error::{Error, InvalidInput};
use crate::keeper::Keeper;
use crate::service::attempt::WaitTimeout;
use crate::service::hold::Unlocked;
use crate::service::sets::{SetMember, acquire_all};
use crate::service::wait_queue::GuardInner;

/// The maximum number of names. Each is a hold of its own, and a session on ZooKeeper has room for about 8,000.
const MAX_NAMES: usize = 1_000;

/// Several locks that are acquired together or not at all, like Redisson's `RedissonMultiLock`.
///
/// It can have up to 1,000 members: mutexes, read locks, write locks and permits, which may come from different
/// keepers. Each member is the same lock as when acquired on its own. [`Keeper::multi_lock`] is a shorthand for mutexes
/// from a single keeper.
///
/// Each member uses the options of its own handle, unless you set them on the multi lock. One wait timeout covers all
/// members. It is the multi lock's own, or else the shortest one among the members.
///
/// # Examples
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, MultiLock};
/// use std::time::Duration;
///
/// let (redis, etcd) = (Keeper::embedded(), Keeper::embedded());
/// let import = MultiLock::new()
///     .mutex(redis.mutex("lock:supplier:7"))
///     .write(redis.rwlock("lock:prices"))
///     .permit(etcd.semaphore("lock:imports").permits(3))
///     .max_wait(Duration::from_secs(5));
/// let guard = import.lock().await?;
/// assert!(guard.token_of("lock:prices").is_some());
/// guard.unlock().await?;
/// # Ok(()) }
/// ```
///
/// # What it promises
/// Each member keeps its own guarantees, and the guard is lost as soon as one member is lost. Multi locks that share
/// members cannot deadlock, regardless of the order in which the members were added. That includes Redisson's multi
/// locks. A multi lock is not re-entrant, so it also waits for a lock that the caller holds through a
/// [`Scope`](crate::Scope).
///
/// A waiting caller does not starve, provided that no member starves its own waiters. By the time the caller gets the
/// guard, the members acquired first have already been held for a while. That matters for a fixed lease, which is not
/// renewed, and for a [`max_hold`](Self::max_hold). At most a tenth of either is used up, unless a server takes longer
/// than that to reply.
///
/// # How it waits
/// If a member is busy, the caller waits in that member's queue. Meanwhile it keeps some of the other members, and
/// other callers see those as busy.
///
/// After a short time, the caller releases those members too, because the busy member's holder may be waiting for one
/// of them. The caller later starts again, and then keeps its members for longer. It extends their fixed leases while
/// it keeps them.
///
/// Members with the same name are sorted by the addresses of their servers. If processes know a server by different
/// names, they may disagree on that order. They are then slower under contention, but still make progress.
#[derive(Clone, Debug, Default)]
#[must_use = "a handle does nothing until it is locked"]
#[doc(alias("RedissonMultiLock", "getMultiLock"))]
pub struct MultiLock {
    options: Options,
    layout: Option<Layout>,
    /// The wait queue of each member, and the options of the handle that it was added with.
    members: Vec<(QueueRef, Options)>,
    /// How many members beyond [`MAX_NAMES`] were only counted, because each handle takes memory.
    excess: usize,
}

impl Keeper {
    /// Returns a [`MultiLock`] of the [mutexes](Self::mutex) `names`.
    ///
    /// The names are sorted. If one occurs twice, locking fails with [`Error::Invalid`].
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let both = keeper.multi_lock(["lock:account:7", "lock:account:9"]).lock().await?;
    /// assert!(keeper.mutex("lock:account:9").try_lock().await.is_err());
    /// both.unlock().await?;
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn multi_lock(&self, names: impl IntoIterator<Item: AsRef<str>>) -> MultiLock {
        let mut all = names.into_iter().fuse();
        let mut names: Vec<_> = all.by_ref().take(MAX_NAMES).collect();
        names.sort_by(|one, other| one.as_ref().cmp(other.as_ref()));
        let mutexes = names.iter().map(|name| self.mutex(name));
        MultiLock {
            excess: all.count(),
            ..mutexes.fold(MultiLock::new(), MultiLock::mutex)
        }
    }
}

impl MultiLock {
    /// Creates an empty multi lock.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a mutex of any kind and layout.
    pub fn mutex(self, mutex: Mutex) -> Self {
        self.with((mutex.queue, mutex.options))
    }

    /// Adds a read lock.
    pub fn read(self, rwlock: RwLock) -> Self {
        self.with((rwlock.readers, rwlock.options))
    }

    /// Adds a write lock.
    pub fn write(self, rwlock: RwLock) -> Self {
        self.with((rwlock.writers, rwlock.options))
    }

    /// Adds one permit of a semaphore.
    pub fn permit(self, semaphore: Semaphore) -> Self {
        self.with(semaphore.into_member())
    }

    fn with(mut self, member: (QueueRef, Options)) -> Self {
        if self.members.len() < MAX_NAMES {
            self.members.push(member);
        } else {
            self.excess += 1;
        }
        self
    }

    hold_options!();

    /// Sets how all members are stored, as [`Mutex::layout`] does for one.
    ///
    /// Only ordinary mutexes support the plain layout. With any other kind of member, calls return [`Error::Invalid`].
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkeeper::{Keeper, Layout};
    ///
    /// let keeper = Keeper::embedded();
    /// let both = keeper.multi_lock(["lock:a", "lock:b"]).layout(Layout::Plain).lock().await?;
    /// assert!(keeper.mutex("lock:b").layout(Layout::Plain).try_lock().await.unwrap_err().is_busy());
    /// # drop(both); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub const fn layout(mut self, layout: Layout) -> Self {
        self.layout = Some(layout);
        self
    }

    /// Acquires all members, waiting until they are available.
    ///
    /// # Errors
    /// - The errors of [`Mutex::lock`], with the name that caused them.
    /// - [`Error::Invalid`] if there are no names or too many, or if a name was added twice through the same keeper. No
    ///   request is sent.
    /// - [`Error::Invalid`] if the same object was added twice through different keepers, even as a read lock or a
    ///   permit. The call detects this when a busy member turns out to be held by the call itself, which requires
    ///   permission to inspect the name.
    /// - [`Error::Closed`] if the call tries to acquire or waits for a member whose keeper is closed.
    ///
    /// # Cancel safety
    /// The caller leaves the queue. The members that it has acquired are released in the background, as are any that
    /// the server grants later. A future that is neither polled nor dropped keeps its members.
    ///
    /// # Failover
    /// The call continues on the new master or leader, unless it has
    /// [given up](crate::guide::timeouts#when-a-call-gives-up) by then. As with a single mutex, a promoted Redis
    /// replica or PostgreSQL standby that had not received a grant can grant the lock again.
    pub async fn lock(&self) -> Result<MultiLockGuard, Error> {
        let shortest = self.members.iter().filter_map(|(_, own)| own.wait).min();
        self.acquire(WaitTimeout::of_wait(self.options.wait.or(shortest))).await
    }

    /// Makes one attempt to acquire all members, without waiting for their holders.
    ///
    /// The call tries the first name alone, and then all the others. So if several callers want the same names, only
    /// the caller that gets the first name continues, and it succeeds. If their sets overlap only partly, each can take
    /// a name that another needs, and they can all fail. The call sends several rounds of requests, each with its own
    /// response timeout.
    ///
    /// # Errors
    /// - [`Error::Busy`] with the first name that is held, and the other errors of [`lock`](Self::lock).
    /// - [`Error::Lost`] if a member was lost before the last one was acquired.
    ///
    /// # Cancel safety
    /// The members that the caller has acquired are released in the background, as are any that the server grants
    /// later.
    pub async fn try_lock(&self) -> Result<MultiLockGuard, Error> {
        self.acquire(WaitTimeout::Try).await
    }

    #[inline]
    fn acquire(&self, wait_timeout: WaitTimeout) -> BoxFuture<'_, Result<MultiLockGuard, Error>> {
        Box::pin(async move {
            let guards = acquire_all(&self.checked(wait_timeout)?, wait_timeout).await?;
            Ok(MultiLockGuard(guards))
        })
    }

    /// Returns each member with its queue and request. Rejects duplicates, an empty set and too many members.
    fn checked(&self, wait_timeout: WaitTimeout) -> Result<Vec<SetMember>, Error> {
        check_count(self.members.len() + self.excess)?;

        let mut members = Vec::new();
        let mut names = HashSet::default();
        for (queue, own) in &self.members {
            let queue = match self.layout {
                Some(layout) => queue.clone().in_layout(layout),
                None => queue.clone(),
            };
            let queue = Arc::clone(queue.get()?);

            // The address of the core identifies the keeper. The same name may occur once for each keeper.
            if !names.insert((Arc::as_ptr(&queue.core), queue.target.name.clone())) {
                return Err(repeated(&queue.target.name));
            }

            let request = own.replaced_by(&self.options).request(wait_timeout)?;
            members.push(SetMember { queue, request });
        }

        Ok(members)
    }
}

fn repeated(name: &Name) -> Error {
    Error::invalid(
        InvalidInput::Name,
        format!("\"{name}\" is in the multi lock twice; add it only once"),
    )
}

fn check_count(count: usize) -> Result<(), Error> {
    let detail = match count {
        0 => "a multi lock needs at least one name".to_owned(),
        1..=MAX_NAMES => return Ok(()),
        _ => {
            format!("a multi lock takes at most {MAX_NAMES} names, not {count}; use one name for a group of resources")
        }
    };
    Err(Error::invalid(InvalidInput::Name, detail))
}

/// The holds of a multi lock, in the order in which its members were added.
impl Holds for Vec<Arc<GuardInner>> {
    fn parts(&self) -> &[Arc<GuardInner>] {
        self
    }

    async fn release(self) -> Result<Unlocked, Error> {
        let releases: Vec<_> = self.into_iter().map(GuardInner::unlock).collect();
        let outcomes = all_of(join_all(releases).await)?;
        let other = outcomes.into_iter().find(|outcome| *outcome != Unlocked::Freed);
        Ok(other.unwrap_or(Unlocked::Freed))
    }
}

/// A held [`MultiLock`]. Dropping the guard releases all members.
///
/// If one member is lost, the whole guard is lost. The guard's deadline is the earliest of the members' deadlines.
/// [`unlock`](Self::unlock) and dropping release the remaining members. `unlock` returns [`Error::Lost`] if any was
/// lost, and [`Unlocked::Freed`] only if all were freed.
///
/// # Examples
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkeeper::{Keeper, Unlocked};
///
/// let both = Keeper::embedded().multi_lock(["lock:b", "lock:a"]).lock().await?;
/// assert!(both.names().eq(["lock:a", "lock:b"]));
/// assert!(both.token_of("lock:a").is_some() && both.token_of("c").is_none());
/// assert_eq!(both.unlock().await?, Unlocked::Freed);
/// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
/// ```
#[must_use = "the locks are released at once if the guard is unused; write `let _guard = ..`, not `let _ = ..`"]
pub struct MultiLockGuard(Vec<Arc<GuardInner>>);

hold_methods!(set MultiLockGuard);

impl MultiLockGuard {
    /// The names, in the order in which they were added.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|guard| guard.hold.target().name.as_str())
    }

    /// The fencing token of `name`. Send it with every write to the resource that the name protects.
    ///
    /// It is `None` if the name does not match exactly one member, or if the member is a read lock or a permit. For the
    /// same name on several stores, use [`tokens`](Self::tokens).
    #[must_use]
    pub fn token_of(&self, name: impl AsRef<str>) -> Option<Token> {
        self.view().token_of(name)
    }

    /// Every name with its fencing token, in the order of [`names`](Self::names). Read locks and permits have none.
    pub fn tokens(&self) -> impl Iterator<Item = (&str, Option<Token>)> {
        self.names().zip(self.0.iter().map(|guard| guard.token.checked()))
    }

    /// The owner id of each name, in the same order. Anyone who knows an owner id can release its hold, so keep the ids
    /// out of logs.
    pub fn owners(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|guard| guard.hold.owner().as_str())
    }
}
