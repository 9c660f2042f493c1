use std::time::Duration;

use super::mutex::Mutex;
use super::rwlock::RwLock;
use crate::error::Error;
use crate::keeper::{CloseReport, KeeperBuilder};
use crate::service::parking::{block_on, block_on_alone};

/// The client for threads; see [`lockkeeper::Keeper`](crate::Keeper).
#[derive(Clone, Debug)]
pub struct Keeper {
    inner: crate::Keeper,
}

impl Keeper {
    /// A keeper with an engine of its own inside this process; see [`lockkeeper::Keeper::embedded`](crate::Keeper::embedded).
    #[must_use]
    pub fn embedded() -> Self {
        crate::Keeper::embedded().into()
    }

    /// Connects to one server by its URL; see [`lockkeeper::Keeper::connect`](crate::Keeper::connect).
    ///
    /// # Errors
    /// Those of the async form, and [`Error::BlockingInAsync`].
    pub fn connect(url: &str) -> Result<Self, Error> {
        Self::connect_with(crate::Keeper::builder(), url)
    }

    /// Connects with settings.
    ///
    /// # Errors
    /// Those of [`connect`](Self::connect).
    pub fn connect_with(builder: KeeperBuilder, url: &str) -> Result<Self, Error> {
        block_on_alone(builder.connect(url))?.map(Self::from)
    }

    /// The lock of this name.
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex(self.inner.mutex(name))
    }

    /// The fenced lock of this name; see [`lockkeeper::Keeper::fenced_mutex`](crate::Keeper::fenced_mutex).
    pub fn fenced_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex(self.inner.fenced_mutex(name))
    }

    /// The fair lock of this name; see [`lockkeeper::Keeper::fair_mutex`](crate::Keeper::fair_mutex).
    pub fn fair_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex(self.inner.fair_mutex(name))
    }

    /// The spin lock of this name; see [`lockkeeper::Keeper::spin_mutex`](crate::Keeper::spin_mutex).
    pub fn spin_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex(self.inner.spin_mutex(name))
    }

    /// The read-write lock of this name; see [`lockkeeper::Keeper::rwlock`](crate::Keeper::rwlock).
    pub fn rwlock(&self, name: impl AsRef<str>) -> RwLock {
        RwLock(self.inner.rwlock(name))
    }

    /// Frees everything that is held, within `limit`; see [`lockkeeper::Keeper::close_within`](crate::Keeper::close_within).
    ///
    /// # Errors
    /// [`Error::BlockingInAsync`].
    pub fn close_within(&self, limit: Duration) -> Result<CloseReport, Error> {
        block_on(&self.inner.core, self.inner.close_within(limit))
    }

    /// The same keeper for async code, and for [all objects](crate::Keeper::block_on).
    #[must_use]
    pub fn to_async(&self) -> crate::Keeper {
        self.inner.clone()
    }
}

/// The same keeper for threads. One made by [`embedded`](crate::Keeper::embedded) inside a runtime needs that runtime to
/// be driven while threads wait.
impl From<crate::Keeper> for Keeper {
    fn from(inner: crate::Keeper) -> Self {
        Self { inner }
    }
}
