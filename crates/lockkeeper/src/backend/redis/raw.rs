//! Opens a raw connection to a server.
//!
//! For TCP, Lockkeeper opens the stream itself, including TLS, and passes it to the driver, which logs in and speaks
//! the protocol.
//!
//! The result is *raw*: it is logged in, and nothing more. That is enough to query a sentinel. Before a connection
//! carries steps, `connection/handshake.rs` also checks the server's version and reads its clock.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, PushInfo, RedisResult};
use tokio::task::AbortHandle;

use super::config::RedisConfig;
use super::refusal::not_connected;
use crate::connect::{ConnectPace, HostAddress, HostSearch};
use crate::engine::StepError;

/// Receives RESP3 push messages. It runs in the driver's task, must not block, and is dropped with that task.
pub(super) type PushHandler = Box<dyn Fn(PushInfo) + Send + Sync>;

/// A connection of the driver. Dropping it closes the socket, even if requests are unanswered or unsent.
pub(super) struct DriverConnection {
    pub(super) multiplexed: MultiplexedConnection,
    /// The background task that reads and writes the socket. `None` after `open_by_driver`, where the driver spawns and
    /// ends that task itself.
    task: Option<AbortHandle>,
}

impl Drop for DriverConnection {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// Connects to `target` on the current runtime. The caller enforces the timeout.
///
/// `deployment` is the configuration as the user gave it, and serves for error messages. It differs from `target`
/// behind sentinels, where `target` is one sentinel or the current master.
///
/// The future is boxed so that its code is compiled only once.
pub(super) fn connect<'a>(
    target: &'a RedisConfig,
    deployment: &'a RedisConfig,
    pace: Option<&'a ConnectPace>,
    on_push: PushHandler,
) -> BoxFuture<'a, Result<DriverConnection, StepError>> {
    let settings = AsyncConnectionConfig::new()
        // The driver's own timeouts are off, because the callers enforce theirs.
        .set_connection_timeout(None)
        .set_response_timeout(None)
        // When many tasks send requests at once, these should go out in one write to the socket. The driver's default
        // limits, 50 requests and 8 KiB, would split them into several writes.
        .set_pipeline_buffer_size(1_024)
        .set_write_backpressure_boundary(64 * 1_024)
        .set_push_sender(move |push: PushInfo| {
            on_push(push);
            Ok::<(), ()>(())
        });

    let failed = move |error| not_connected(deployment, &error);
    Box::pin(async move {
        let Some((host, port)) = target.own_stream() else {
            return open_by_driver(target, &settings).await.map_err(failed);
        };
        let hosts = [(host.to_owned(), port)];

        let settings = &settings;
        let attempt =
            |address| async move { open(target, &address, pace, settings.clone()).await.map_err(failed) }.boxed();
        match target.resolved {
            Some(socket) => {
                let host = hosts[0].0.clone();
                attempt(HostAddress { index: 0, host, socket }).await
            }
            None => HostSearch::of(&hosts).run(attempt).await,
        }
    })
}

/// Opens a stream to one address, and lets the driver log in on it.
async fn open(
    target: &RedisConfig,
    address: &HostAddress,
    pace: Option<&ConnectPace>,
    settings: AsyncConnectionConfig,
) -> RedisResult<DriverConnection> {
    let stream = address.open_for(pace, target.options.tls.as_ref()).await?;
    let (multiplexed, task) =
        MultiplexedConnection::new_with_config(&target.driver_settings(), stream, settings).await?;
    let task = Some(tokio::spawn(task.boxed()).abort_handle());
    Ok(DriverConnection { multiplexed, task })
}

async fn open_by_driver(target: &RedisConfig, settings: &AsyncConnectionConfig) -> RedisResult<DriverConnection> {
    let client = Client::open(target.info.clone().set_redis_settings(target.driver_settings()))?;
    let multiplexed = client.get_multiplexed_async_connection_with_config(settings).await?;
    Ok(DriverConnection {
        multiplexed,
        task: None,
    })
}
