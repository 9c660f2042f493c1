//! The objects that users hold in their hands. Each is thin: its options, its guard, and calls into the services.

mod barrier;
mod election;
mod hold_handle;
mod holding;
mod job_lock;
mod latch;
mod multi;
mod mutex;
mod semaphore;

pub(crate) mod options;
pub(crate) mod rwlock;
pub(crate) mod scope;

pub use barrier::{Barrier, BarrierRound};
pub use election::{Election, Leader, Leadership, Observation};
pub use hold_handle::HoldHandle;
pub use job_lock::{JobLock, JobLockGuard};
pub use latch::{CountDownLatch, LatchEnd};
pub use multi::{MultiMutex, MultiMutexGuard};
pub use mutex::{Mutex, MutexGuard, RunOutcome};
pub use rwlock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
pub use scope::{Scope, ScopedGuard};
pub use semaphore::{CountingSemaphore, Semaphore, SemaphorePermit};
