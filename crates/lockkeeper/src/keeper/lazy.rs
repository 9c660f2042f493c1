//! `connect_lazy`, which creates a keeper without waiting for its server. A service can then start while the server is
//! down.

use std::sync::{Arc, Weak};

use super::config::StoreConfig;
use super::{Keeper, KeeperBuilder};
use crate::base::timeouts::Backoff;
use crate::engine::Engine;
use crate::error::Error;
use crate::service::Core;

impl Keeper {
    /// Creates a keeper immediately, and connects in the background.
    ///
    /// Use it in a service that may start before its server. It accepts the same URLs as [`connect`](Self::connect),
    /// and needs no runtime.
    ///
    /// Until the server replies, the keeper behaves as in any other outage. A call retries until it
    /// [gives up](crate::guide::timeouts#when-a-call-gives-up). A wrong password or an untrusted certificate is also
    /// reported by the calls. The keeper logs a warning if its first attempt fails.
    ///
    /// # Errors
    /// - [`Error::Invalid`] if the URL or a TLS file is invalid, or the URL needs a cargo feature that is not enabled.
    /// - [`Error::Unreachable`] if the system cannot start the keeper's thread.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::time::Duration;
    ///
    /// let keeper = lockkeeper::Keeper::connect_lazy("redis://127.0.0.1:1")?; // no server listens there
    /// let mutex = keeper.mutex("lock:order:1001").max_wait(Duration::from_millis(300));
    /// assert!(mutex.lock().await.is_err_and(|error| error.is_retryable()));
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn connect_lazy(url: &str) -> Result<Self, Error> {
        Self::builder().connect_lazy(url)
    }
}

impl KeeperBuilder {
    /// Creates a keeper immediately, and connects in the background. See [`Keeper::connect_lazy`].
    ///
    /// # Errors
    /// The errors of [`Keeper::connect_lazy`].
    pub fn connect_lazy(self, url: &str) -> Result<Keeper, Error> {
        let keeper = self.build(StoreConfig::from_url(url)?)?;
        let core = Arc::downgrade(&keeper.core);
        keeper.core.executor.spawn(async move {
            connect_in_background(&core).await;
            if let Some(core) = core.upgrade() {
                core.start_process_record().await;
            }
        });
        Ok(keeper)
    }
}

/// Tries to connect until that succeeds, an error is permanent, or the keeper ends.
///
/// The keeper works without this task, because each call connects if it has to. The task only runs the engine's
/// start-up checks, so that a problem such as a wrong password is logged before the first call fails.
async fn connect_in_background(core: &Weak<Core>) {
    let mut backoff = Backoff::new();
    let mut has_failed = false;
    while let Some(engine) = engine_if_open(core) {
        match engine.ready().await {
            Ok(()) if has_failed => return tracing::info!("connected after failed attempts"),
            Ok(()) => return,
            Err(error) if !error.is_retryable() => return tracing::warn!(%error, "cannot connect"),
            Err(_) if has_failed => {}
            Err(error) => tracing::warn!(%error, "not connected yet; retrying"),
        }

        has_failed = true;
        tokio::time::sleep(backoff.next()).await;
    }
}

/// Returns only the engine, because the task that connects must not keep the keeper alive.
fn engine_if_open(core: &Weak<Core>) -> Option<Arc<dyn Engine>> {
    let core = core.upgrade()?;
    core.check_open().is_ok().then(|| Arc::clone(&core.engine))
}
