//! One address of a server, and the driver call that connects to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use redis::PushInfo;
use redis::aio::MultiplexedConnection;
use tokio::sync::Notify;

use super::config::RedisConfig;
use super::refusal::not_connected;
use crate::engine::StepError;
use crate::error::UrlError;

/// The address of a server. A failover retires the endpoint of the old master.
pub(super) struct Endpoint {
    pub(super) config: RedisConfig,
    is_retired: AtomicBool,
    retirement: Notify,
}

impl Endpoint {
    /// Validates credentials and TLS files, so that a bad configuration fails before the first connection.
    pub(super) fn new(config: RedisConfig) -> Result<Arc<Self>, UrlError> {
        config.check_credentials()?;
        config.client()?;
        Ok(Arc::new(Self {
            config,
            is_retired: AtomicBool::new(false),
            retirement: Notify::new(),
        }))
    }

    /// Whether another server has become the master. The client then ignores replies from this one.
    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Retires the endpoint, which fails all requests that wait for a reply from it.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        self.retirement.notify_waiters();
    }

    /// Waits until the endpoint is retired.
    pub(super) async fn retired(&self) {
        // The future receives `notify_waiters` from its creation on, even before it is polled.
        let retirement = self.retirement.notified();
        if !self.is_retired() {
            retirement.await;
        }
    }
}

/// Receives RESP3 push messages. It runs in the driver's task, must not block, and is dropped with that task.
pub(super) type PushHandler = Box<dyn Fn(PushInfo) + Send + Sync>;

/// Opens a connection of the driver on the current runtime, without a time limit.
///
/// Error messages name `deployment` and omit its credentials. The future is boxed so that it is compiled only once.
pub(super) fn connect<'a>(
    target: &'a RedisConfig,
    deployment: &'a RedisConfig,
    on_push: PushHandler,
) -> BoxFuture<'a, Result<MultiplexedConnection, StepError>> {
    let settings = target.connection_config().set_push_sender(move |push: PushInfo| {
        on_push(push);
        Ok::<(), ()>(())
    });
    Box::pin(async move {
        let client = target
            .client()
            .map_err(|error| StepError::not_sent(error.to_string()))?;
        let driver = client.get_multiplexed_async_connection_with_config(&settings).await;
        driver.map_err(|error| not_connected(deployment, &error))
    })
}
