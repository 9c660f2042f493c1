//! The kinds of objects, as inspections and errors name them. `engine/object.rs` describes how each kind behaves.

use std::fmt;

/// The kind of object stored under a name.
///
/// # Examples
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkeeper::{Keeper, ObjectKind};
///
/// let keeper = Keeper::embedded();
/// let guard = keeper.mutex("lock:job").lock().await?;
/// let found = keeper.inspect("lock:job").await?;
/// assert_eq!(found.kind, Some(ObjectKind::Mutex));
/// assert_eq!(ObjectKind::FairMutex.to_string(), "fair mutex");
/// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ObjectKind {
    /// [`Keeper::mutex`](crate::Keeper::mutex), in either layout.
    Mutex,
    /// [`Keeper::redisson_fenced_mutex`](crate::Keeper::redisson_fenced_mutex).
    RedissonFencedMutex,
    /// [`Keeper::fair_mutex`](crate::Keeper::fair_mutex).
    FairMutex,
    /// [`Keeper::job`](crate::Keeper::job).
    Job,
    /// [`Keeper::rwlock`](crate::Keeper::rwlock).
    RwLock,
    /// [`Keeper::semaphore`](crate::Keeper::semaphore).
    Semaphore,
    /// [`Keeper::counting_semaphore`](crate::Keeper::counting_semaphore).
    CountingSemaphore,
    /// [`Keeper::latch`](crate::Keeper::latch).
    Latch,
    /// [`Keeper::barrier`](crate::Keeper::barrier).
    Barrier,
    /// [`Keeper::election`](crate::Keeper::election).
    Election,
    /// An integer of unknown purpose: another client's semaphore or latch, or an unrelated counter.
    Number,
    /// A key that is not a Lockkeeper object. Contains the Redis type, such as `hash` or `string`.
    Other(&'static str),
}

impl ObjectKind {
    /// Whether the server tracks the holders of this kind of object. Only such objects can be released by force.
    #[must_use]
    pub const fn has_holders(self) -> bool {
        match self {
            Self::Mutex
            | Self::RedissonFencedMutex
            | Self::FairMutex
            | Self::Job
            | Self::RwLock
            | Self::Semaphore
            | Self::Election => true,
            Self::CountingSemaphore | Self::Latch | Self::Barrier | Self::Number | Self::Other(_) => false,
        }
    }

    /// The name used in messages. It is also stored on the server, for example at the start of the text that holds a
    /// semaphore's total on etcd.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Mutex => "mutex",
            Self::RedissonFencedMutex => "Redisson fenced mutex",
            Self::FairMutex => "fair mutex",
            Self::Job => "job",
            Self::RwLock => "read-write lock",
            Self::Semaphore => "semaphore",
            Self::CountingSemaphore => "counting semaphore",
            Self::Latch => "latch",
            Self::Barrier => "barrier",
            Self::Election => "election",
            Self::Number => "number",
            Self::Other(name) => name,
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
