//! The client. Its methods that create objects are defined next to those objects.

mod assembly;
mod blocking;
mod builder;
mod closing;
mod credentials;
mod force;
mod inspection;
mod lazy;
mod redis;
mod scan;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod session;
mod stats;

use std::sync::Arc;
use std::time::Duration;

use closing::FlushOnDrop;

use crate::backend::embedded::EmbeddedEngine;
use crate::error::Error;
use crate::service::executor::Executor;
use crate::service::{Core, Settings};
pub use builder::KeeperBuilder;
pub use closing::CloseReport;
pub use scan::Scan;
pub use stats::Stats;

/// The client, from which all locks and synchronizers are created.
///
/// Use one keeper per process and deployment. It is cheap to clone.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// let keeper = lockkeeper::Keeper::embedded();
/// let guard = keeper.mutex("order:1001").lock().await?;
/// // ... the critical section ...
/// guard.unlock().await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct Keeper {
    pub(crate) core: Arc<Core>,
    extras: Arc<KeeperExtras>,
    /// Optimistic updates, which need a single Redis master.
    optimistic: Option<crate::redis::Updates>,
}

/// The parts of a keeper that the services do not need.
#[derive(Debug)]
struct KeeperExtras {
    /// The embedded engine, which other keepers may share.
    embedded: Option<Arc<EmbeddedEngine>>,
    _flush: Option<FlushOnDrop>,
}

impl Keeper {
    /// Creates a keeper with an in-process engine that behaves like a server.
    ///
    /// The keeper is bound to the tokio runtime in which it is created, and uses that runtime's clock. Outside a
    /// runtime, it uses the system clock. The guide's chapter on [testing](crate::guide::testing) shows how to control
    /// the time.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.mutex("seat:12").try_lock().await?;
    /// assert!(keeper.mutex("seat:12").try_lock().await.is_err());
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    #[must_use]
    pub fn embedded() -> Self {
        Self::builder().embedded()
    }

    /// Connects to the deployment at `url`.
    ///
    /// - One server: `redis://user:password@host:port/database`, `rediss://` for TLS, or `unix:///path?db=1`
    /// - Sentinel: `redis+sentinel://host1,host2,host3/master-name/database`
    /// - Cluster: `redis+cluster://host1,host2`
    /// - Quorum: `quorum://host1,host2,host3`, or `quorum:URL URL URL` if the nodes differ in their settings
    /// - etcd and ZooKeeper: `etcd://host1,host2,host3/path`, `zookeeper://host1,host2,host3/path`
    ///
    /// The [guide](crate::guide::choosing#connecting) has the full syntax and the parameters, such as time limits and
    /// certificates. [`KeeperBuilder`] sets how the client behaves.
    ///
    /// A service that may start before its server uses [`connect_lazy`](Self::connect_lazy).
    ///
    /// # Errors
    /// - [`Error::Invalid`] if the URL is invalid.
    /// - [`Error::Unreachable`] if no server replies.
    /// - [`Error::Tls`] if the TLS handshake fails.
    /// - [`Error::Refused`] if the credentials are wrong or the server is too old.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), lockkeeper::Error> {
    /// let keeper = lockkeeper::Keeper::connect("redis://127.0.0.1:6379").await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Self::builder().connect(url).await
    }

    /// Returns a builder for a keeper with custom settings.
    pub fn builder() -> KeeperBuilder {
        KeeperBuilder::default()
    }

    /// Creates another keeper on the same embedded engine.
    ///
    /// It acts like a second process on the same server, which is useful in tests. Returns `None` if this keeper is not
    /// embedded.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let first = lockkeeper::Keeper::embedded();
    /// let second = first.embedded_peer().unwrap();
    /// let guard = first.mutex("seat:12").lock().await?;
    /// assert!(second.mutex("seat:12").try_lock().await.is_err());
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    #[must_use]
    pub fn embedded_peer(&self) -> Option<Self> {
        let engine = self.extras.embedded.clone()?;
        Some(Self::on_embedded(engine, self.core.settings.clone(), None))
    }

    pub(crate) fn on_embedded(engine: Arc<EmbeddedEngine>, settings: Settings, flush: Option<Duration>) -> Self {
        let executor = match tokio::runtime::Handle::try_current() {
            Ok(handle) => Executor::shared(handle),
            Err(_) => Executor::thread_or_panic(),
        };
        let core = Core::new(Arc::<EmbeddedEngine>::clone(&engine), executor, settings);
        if core.manual_clock.is_some() {
            engine.disable_timed_turns();
        }
        let renewal = Arc::downgrade(&core.renewal);
        engine.enroll(renewal);
        Self::new(core, Some(engine), flush)
    }

    fn new(core: Arc<Core>, embedded: Option<Arc<EmbeddedEngine>>, flush: Option<Duration>) -> Self {
        let extras = Arc::new(KeeperExtras {
            embedded,
            _flush: flush.map(|limit| FlushOnDrop::new(&core, limit)),
        });
        Self {
            core,
            extras,
            optimistic: None,
        }
    }

    /// The number of requests that this keeper has sent to its server or embedded engine.
    #[must_use]
    pub fn round_trips(&self) -> u64 {
        self.core.engine.round_trips()
    }
}
