//! The blocking client.

use std::time::Duration;

use super::mutex::Mutex;
use super::rwlock::RwLock;
use crate::error::Error;
use crate::keeper::{CloseReport, KeeperBuilder};
use crate::service::parking::{block_on, block_on_alone};

/// The client for synchronous code. See [`lockkeeper::Keeper`](crate::Keeper).
#[derive(Clone, Debug)]
pub struct Keeper {
    inner: crate::Keeper,
}

impl Keeper {
    /// Creates a keeper with an in-process engine. See [`lockkeeper::Keeper::embedded`](crate::Keeper::embedded).
    #[must_use]
    pub fn embedded() -> Self {
        crate::Keeper::embedded().into()
    }

    /// Connects to the deployment at `url`. See [`lockkeeper::Keeper::connect`](crate::Keeper::connect).
    ///
    /// # Errors
    /// The errors of the async method, and [`Error::Invalid`] inside async code.
    pub fn connect(url: &str) -> Result<Self, Error> {
        Self::connect_with(crate::Keeper::builder(), url)
    }

    /// Connects with the settings of `builder`.
    ///
    /// # Errors
    /// The errors of [`connect`](Self::connect).
    pub fn connect_with(builder: KeeperBuilder, url: &str) -> Result<Self, Error> {
        block_on_alone(builder.connect(url))?.map(Self::from)
    }

    /// Creates a keeper at once, and connects [in the background](crate::Keeper::connect_lazy).
    ///
    /// # Errors
    /// The errors of [`lockkeeper::Keeper::connect_lazy`](crate::Keeper::connect_lazy).
    pub fn connect_lazy(url: &str) -> Result<Self, Error> {
        Self::connect_lazy_with(crate::Keeper::builder(), url)
    }

    /// Like [`connect_lazy`](Self::connect_lazy), with the settings of `builder`.
    ///
    /// # Errors
    /// The errors of [`KeeperBuilder::connect_lazy`].
    pub fn connect_lazy_with(builder: KeeperBuilder, url: &str) -> Result<Self, Error> {
        builder.connect_lazy(url).map(Self::from)
    }

    /// Returns a handle to the mutex `name`.
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex(self.inner.mutex(name))
    }

    /// Returns a handle to the [fenced mutex](crate::Keeper::fenced_mutex) `name`.
    pub fn fenced_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex(self.inner.fenced_mutex(name))
    }

    /// Returns a handle to the [fair mutex](crate::Keeper::fair_mutex) `name`.
    pub fn fair_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex(self.inner.fair_mutex(name))
    }

    /// Returns a handle to the [spin mutex](crate::Keeper::spin_mutex) `name`.
    pub fn spin_mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex(self.inner.spin_mutex(name))
    }

    /// Returns a handle to the [read-write lock](crate::Keeper::rwlock) `name`.
    pub fn rwlock(&self, name: impl AsRef<str>) -> RwLock {
        RwLock(self.inner.rwlock(name))
    }

    /// Releases all holds within `limit`. See [`lockkeeper::Keeper::close_within`](crate::Keeper::close_within).
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn close_within(&self, limit: Duration) -> Result<CloseReport, Error> {
        block_on(&self.inner.core, self.inner.close_within(limit))
    }

    /// Returns the underlying async keeper, which offers all objects through [`block_on`](crate::Keeper::block_on).
    #[must_use]
    pub fn to_async(&self) -> crate::Keeper {
        self.inner.clone()
    }
}

/// Wraps an async keeper. If it is [embedded](crate::Keeper::embedded) and was created inside a runtime, that runtime
/// must keep running while threads wait.
impl From<crate::Keeper> for Keeper {
    fn from(inner: crate::Keeper) -> Self {
        Self { inner }
    }
}
