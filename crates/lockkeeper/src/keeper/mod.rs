mod builder;
mod closing;
mod inspection;
mod scan;

use std::sync::Arc;
use std::time::Duration;

use closing::FlushOnDrop;

use crate::engine::embedded::EmbeddedEngine;
use crate::engine::redis::optimistic::Updates;
use crate::error::Error;
use crate::service::core::{Core, Settings};
use crate::service::executor::Executor;
use crate::service::parking::block_on;
pub use builder::KeeperBuilder;
pub use closing::CloseReport;
pub use scan::Scan;

/// The client: one per process and deployment, cheap to clone, the one way in.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// let keeper = lockkeeper::Keeper::embedded();
/// let guard = keeper.mutex("order:1001").lock().await?;
/// // ... what must not happen twice at once ...
/// guard.unlock().await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct Keeper {
    pub(crate) core: Arc<Core>,
    extras: Arc<KeeperExtras>,
}

/// What a keeper offers by the kind of its engine.
#[derive(Debug)]
struct KeeperExtras {
    /// The embedded engine, which other keepers may share.
    embedded: Option<Arc<EmbeddedEngine>>,
    /// Updates without a lock, on one Redis server.
    optimistic: Option<Updates>,
    _flush: Option<FlushOnDrop>,
}

impl Keeper {
    /// A keeper with an engine of its own inside this process: no server, the same behaviour.
    ///
    /// It runs on the clock of the runtime in which it is made, so a test under tokio's paused clock moves its leases by
    /// hand. Such a keeper belongs to that one runtime. Outside of a runtime it uses the system's clock.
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

    /// Connects by a URL: `redis://user:password@host:port/database`, `rediss://` for TLS, or `unix:///path?db=1` for one server,
    /// `redis+sentinel://host1,host2,host3/master-name/database` for a master that sentinels watch, or
    /// `redis+cluster://host1,host2` for a cluster; [`RedisConfig::from_url`](crate::redis::RedisConfig::from_url) has all of it.
    ///
    /// The server must be Redis 6.2, Valkey 7.2, or later. See [`KeeperBuilder`] for limits and other settings.
    ///
    /// # Errors
    /// [`Error::Url`] for a URL that cannot be used, [`Error::Unreachable`] if no server answers, [`Error::Tls`] if one of the
    /// sides does not trust the other, [`Error::Refused`] for wrong credentials or a server that is too old.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), lockkeeper::Error> {
    /// let keeper = lockkeeper::Keeper::connect("redis://127.0.0.1:6379").await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Self::builder().connect(url).await
    }

    /// Settings first.
    pub fn builder() -> KeeperBuilder {
        KeeperBuilder::default()
    }

    /// Another keeper on the same embedded engine, as a second process would be on the same server; `None` if this
    /// keeper's engine is not the embedded one. For tests of code that runs in several processes.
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
        core.renewal.join(&engine);
        Self::new(core, Some(engine), None, flush)
    }

    fn new(
        core: Arc<Core>,
        embedded: Option<Arc<EmbeddedEngine>>,
        optimistic: Option<Updates>,
        flush: Option<Duration>,
    ) -> Self {
        let extras = Arc::new(KeeperExtras {
            embedded,
            optimistic,
            _flush: flush.map(|limit| FlushOnDrop::new(&core, limit)),
        });
        Self { core, extras }
    }

    /// Runs a future on the calling thread, which sleeps until it is done: for programs without async code.
    ///
    /// ```
    /// let keeper = lockkeeper::blocking::Keeper::embedded().to_async();
    /// let latch = keeper.latch("started");
    /// keeper.block_on(latch.try_set_count(1))?;
    /// assert_eq!(keeper.block_on(latch.count_down())?, 0);
    /// # Ok::<(), lockkeeper::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::BlockingInAsync`] on a thread that drives async tasks, since all of them would stop: `await` the future there. Else
    /// those of the future.
    pub fn block_on<T, E: From<Error>>(&self, future: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        block_on(&self.core, future)?
    }

    /// Optimistic updates of keys on this keeper's server; `None` on the embedded engine, which keeps nothing but locks.
    #[must_use]
    pub fn optimistic(&self) -> Option<Updates> {
        self.extras.optimistic.clone()
    }

    /// How many requests this keeper has sent to its server so far, or steps to its embedded engine.
    #[must_use]
    pub fn round_trips(&self) -> u64 {
        self.core.engine.round_trips()
    }
}
