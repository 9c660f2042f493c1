//! One interface to every Lockkeeper object that can be held, named as in the peers' protocol.

use std::str::FromStr;
use std::time::Duration;

use lockkeeper::{
    CountingSemaphore, Error, Keeper, Lease, MutexGuard, RwLockReadGuard, RwLockWriteGuard, SemaphorePermit,
};

/// A kind of hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The mutex, Redisson's `RLock`.
    Mutex,
    /// The mutex whose tokens Java reads.
    Fenced,
    /// The mutex that polls instead of subscribing.
    Spin,
    /// The mutex that serves waiters in arrival order.
    Fair,
    /// A reader.
    Read,
    /// The writer.
    Write,
    /// A leased permit.
    Permit,
    /// A permit of the counting semaphore.
    Count,
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        Ok(match word {
            "mutex" => Self::Mutex,
            "fenced" => Self::Fenced,
            "spin" => Self::Spin,
            "fair" => Self::Fair,
            "read" => Self::Read,
            "write" => Self::Write,
            "permits" => Self::Permit,
            "semaphore" => Self::Count,
            other => return Err(format!("no kind of object: {other}")),
        })
    }
}

impl Kind {
    /// Acquires the object. A `wait` of `None` has no timeout, and zero makes one attempt.
    ///
    /// # Errors
    ///
    /// Those of the object's own acquire call.
    pub async fn acquire(
        self,
        keeper: &Keeper,
        name: &str,
        wait: Option<Duration>,
        lease: Lease,
    ) -> Result<Hold, Error> {
        /// All handles have these options, but share no trait.
        macro_rules! with_options {
            ($handle:expr) => {{
                let handle = $handle.lease(lease);
                match wait {
                    Some(wait) => handle.max_wait(wait),
                    None => handle,
                }
            }};
        }

        Ok(match self {
            Self::Mutex => Hold::Mutex(with_options!(keeper.mutex(name)).lock().await?),
            Self::Fenced => Hold::Mutex(with_options!(keeper.redisson_fenced_mutex(name)).lock().await?),
            Self::Spin => Hold::Mutex(with_options!(keeper.spin_mutex(name)).lock().await?),
            Self::Fair => Hold::Mutex(with_options!(keeper.fair_mutex(name)).lock().await?),
            Self::Read => Hold::Read(with_options!(keeper.rwlock(name)).read().await?),
            Self::Write => Hold::Write(with_options!(keeper.rwlock(name)).write().await?),
            Self::Permit => Hold::Permit(with_options!(keeper.semaphore(name)).acquire().await?),
            Self::Count => {
                let semaphore = keeper.counting_semaphore(name);
                match wait {
                    Some(wait) => semaphore.clone().max_wait(wait).acquire().await?,
                    None => semaphore.acquire().await?,
                }
                Hold::Count(Box::new(semaphore))
            }
        })
    }
}

/// An acquired object. Dropping it releases it, except for [`Hold::Count`].
#[derive(Debug)]
pub enum Hold {
    /// A mutex of any kind.
    Mutex(MutexGuard),
    /// A read hold.
    Read(RwLockReadGuard),
    /// A write hold.
    Write(RwLockWriteGuard),
    /// A leased permit.
    Permit(SemaphorePermit),
    /// A permit of this counting semaphore. Only [`Hold::release`] returns it.
    Count(Box<CountingSemaphore>),
}

impl Hold {
    /// The hold's owner id on the server.
    #[must_use]
    pub fn owner(&self) -> &str {
        match self {
            Self::Mutex(guard) => guard.owner(),
            Self::Read(guard) => guard.owner(),
            Self::Write(guard) => guard.owner(),
            Self::Permit(permit) => permit.owner(),
            Self::Count(_) => "nobody",
        }
    }

    /// The fencing token, where the hold excludes others.
    #[must_use]
    pub fn token(&self) -> Option<u64> {
        match self {
            Self::Mutex(guard) => Some(guard.token().get()),
            Self::Write(guard) => Some(guard.token().get()),
            Self::Read(_) | Self::Permit(_) | Self::Count(_) => None,
        }
    }

    /// The time until the hold's deadline.
    #[must_use]
    pub fn remaining(&self) -> Option<Duration> {
        match self {
            Self::Mutex(guard) => Some(guard.remaining()),
            Self::Read(guard) => Some(guard.remaining()),
            Self::Write(guard) => Some(guard.remaining()),
            Self::Permit(permit) => Some(permit.remaining()),
            Self::Count(_) => None,
        }
    }

    /// Whether dropping the hold releases it.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        !matches!(self, Self::Count(_))
    }

    /// Releases the hold.
    ///
    /// # Errors
    ///
    /// Those of the guard's own unlock call.
    pub async fn release(self) -> Result<(), Error> {
        match self {
            Self::Mutex(guard) => guard.unlock().await.map(drop),
            Self::Read(guard) => guard.unlock().await.map(drop),
            Self::Write(guard) => guard.unlock().await.map(drop),
            Self::Permit(permit) => permit.unlock().await.map(drop),
            Self::Count(semaphore) => semaphore.release(1).await,
        }
    }
}
