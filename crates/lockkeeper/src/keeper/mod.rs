//! The [`Keeper`], which is the client that users create, and its builder.
//!
//! A keeper is a cheap reference to a `Core` (`service/mod.rs`), which has the engine, the wait queues and the
//! settings. This folder covers three things:
//!
//! - Creating a keeper. `builder.rs` collects the settings, and `assembly.rs` chooses the store from the URL.
//! - Closing it, in `closing.rs`.
//! - The calls for operators, which work on any kind of object: `inspection.rs`, `scan.rs`, `force.rs` and `stats.rs`.
//!
//! The methods that create handles, such as `Keeper::mutex`, are defined in `object/` next to each handle. The
//! handle in `optimistic.rs` stands for no object, so it is here.

mod assembly;
mod blocking;
mod builder;
mod closing;
pub(crate) mod config;
mod embedded;
mod force;
mod inspection;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod lazy;
mod manual_clock;
#[cfg(feature = "redis")]
pub(crate) mod optimistic;
#[cfg(feature = "redis")]
mod redis;
mod scan;
#[cfg(feature = "__sessions")]
pub(crate) mod session;
#[cfg(feature = "__simulation")]
mod simulated;
mod stats;
#[cfg(test)]
mod tests;
mod url;

use std::sync::Arc;

use crate::backend::embedded::EmbeddedLink;
use crate::error::Error;
use crate::service::Core;
use crate::service::flush::FlushOnDrop;
pub use builder::KeeperBuilder;
pub use closing::CloseReport;
pub use manual_clock::ManualClock;
pub use scan::Scan;
pub use stats::Stats;
pub use url::StoreUrl;

/// The client, from which all locks and synchronizers are created.
///
/// Use one keeper per process and deployment. It is cheap to clone.
///
/// Create it [after a fork, or after a snapshot is restored](crate::guide::shutdown#forks-and-snapshots). In a forked
/// child, the calls of an inherited keeper fail with [`Error::Invalid`].
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// let keeper = lockkeeper::Keeper::embedded();
/// let guard = keeper.mutex("lock:order:1001").lock().await?;
/// // ... the critical section ...
/// guard.unlock().await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[doc(alias("RedissonClient", "Redlock", "RedissonRedLock"))]
pub struct Keeper {
    pub(crate) core: Arc<Core>,
    /// `None` if the keeper uses a server.
    embedded: Option<Arc<EmbeddedLink>>,
    /// Makes the thread that drops the last clone wait for the releases that are still being sent.
    _flush: Arc<FlushOnDrop>,
    /// `None` unless the keeper uses a single Redis master.
    #[cfg(feature = "redis")]
    optimistic: Option<Arc<crate::backend::redis::optimistic::UpdatePool>>,
}

impl Keeper {
    /// Connects to the deployment at `url`.
    ///
    /// - One server: `redis://user:password@host:port/database`, `rediss://` for TLS, or `unix:///path?db=1`
    /// - Sentinel: `redis+sentinel://host1,host2,host3/master-name/database`
    /// - Cluster: `redis+cluster://host1,host2`
    /// - Quorum: `quorum://host1,host2,host3`, or `quorum:URL URL URL` if the nodes differ in their settings
    /// - PostgreSQL: `postgres://user@host1,host2/database`
    /// - etcd and ZooKeeper: `etcd://host1,host2,host3/path`, `zookeeper://host1,host2,host3/path`
    /// - [Kubernetes](crate::guide::kubernetes), for elections only: `kubernetes://` in a pod
    ///
    /// The [guide](crate::guide::connecting) describes the full syntax and the parameters, such as timeouts and
    /// certificates. [`KeeperBuilder`] sets how the client behaves.
    ///
    /// A service that may start before its server should use [`connect_lazy`](Self::connect_lazy).
    ///
    /// # Errors
    /// - [`Error::Invalid`] if the URL or a TLS file is invalid, or the URL needs a cargo feature that is not enabled.
    /// - [`Error::Unreachable`] if no server replies, or [`Error::NoQuorum`] if too few nodes of a quorum accept the
    ///   connection. A quorum reports a failed handshake or login that way too.
    /// - [`Error::Tls`] if the TLS handshake fails.
    /// - [`Error::Refused`] if the server rejects the login or the database, or is too old. ZooKeeper accepts any
    ///   password, so a wrong one fails only the calls that need its rights.
    ///
    /// # Examples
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

    fn new(core: Arc<Core>) -> Self {
        Self {
            _flush: Arc::new(FlushOnDrop(Arc::clone(&core.flush))),
            core,
            embedded: None,
            #[cfg(feature = "redis")]
            optimistic: None,
        }
    }

    /// The number of requests that this keeper has sent.
    ///
    /// **Unstable:** public only for the demo and the tests.
    #[doc(hidden)]
    #[must_use]
    pub fn round_trips(&self) -> u64 {
        self.core.engine.round_trips()
    }

    /// A counter that rises with each lost connection to Redis and each failover.
    ///
    /// **Unstable:** public only for the CLI, which then lists the locks again.
    #[doc(hidden)]
    #[must_use]
    pub fn interruptions(&self) -> u64 {
        self.core.engine.interruptions()
    }
}
