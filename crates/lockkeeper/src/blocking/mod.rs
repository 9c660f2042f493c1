//! Locks for synchronous code, re-entrant per thread.
//!
//! A thread that holds a lock may lock it again, while other threads wait. A guard stays on its thread unless you
//! convert it with `into_async`. There is no `run` or `lost()`, because a thread cannot be cancelled. Long work should
//! check the state of the guard or of its [`handle`](MutexGuard::handle).
//!
//! ```
//! use lockkeeper::blocking::Keeper;
//!
//! let keeper = Keeper::embedded();
//! let mutex = keeper.mutex("account:7");
//! let outer = mutex.lock()?;
//! let inner = mutex.lock()?; // the same thread: no waiting, no round trip
//! assert_eq!(outer.token(), inner.token());
//! # Ok::<(), lockkeeper::Error>(())
//! ```
//!
//! Only mutexes and read-write locks have blocking types, because only they support re-entry. For all other objects,
//! use [`Keeper::block_on`](crate::Keeper::block_on):
//!
//! ```
//! let keeper = lockkeeper::blocking::Keeper::embedded().to_async();
//! let workers = keeper.semaphore("workers");
//! keeper.block_on(workers.try_set_permits(2))?;
//! let permit = keeper.block_on(workers.acquire())?;
//! # drop(permit); Ok::<(), lockkeeper::Error>(())
//! ```
//!
//! On a thread that runs async tasks, these calls return [`Error::Invalid`](crate::Error::Invalid).
//! Move them into tokio's `spawn_blocking`.

mod guard;
mod keeper;
mod mutex;
mod options;
mod rwlock;

pub use guard::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};
pub use keeper::Keeper;
pub use mutex::Mutex;
pub use rwlock::RwLock;
