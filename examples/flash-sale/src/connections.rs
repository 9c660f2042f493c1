//! Accepts HTTP connections. Unlike `axum::serve`, this limits their number and disconnects slow clients.

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_io_timeout::TimeoutWriter;
use tokio_util::sync::CancellationToken;

/// How long a client may take to send the head of its next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a response may make no progress because the client does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size in bytes of a request's head.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// Serves up to `max` connections at once until `stop` is cancelled. The result closes those that are still open.
///
/// When a client disconnects, the future of its handler is dropped, which cancels its wait for a lock.
pub(crate) async fn serve(
    mut listener: TcpListener,
    router: Router,
    max: usize,
    stop: CancellationToken,
) -> GracefulShutdown {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(MAX_HEAD_BYTES);

    let slots = Arc::new(Semaphore::new(max));
    let open = GracefulShutdown::new();
    let accepting = async {
        // The slot comes first, so that further clients wait in the kernel's backlog.
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            // axum's `accept` pauses and retries after an error, such as a lack of file descriptors.
            let (stream, _) = axum::serve::Listener::accept(&mut listener).await;

            // Responses are small, so Nagle's algorithm would only delay them.
            let _ = stream.set_nodelay(true);
            let mut stream = TimeoutWriter::new(stream);
            stream.set_timeout(Some(WRITE_TIMEOUT));

            let service = TowerToHyperService::new(router.clone());
            let connection = open.watch(http.serve_connection(TokioIo::new(Box::pin(stream)), service));
            tokio::spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(%error, "a connection ended");
                }
                drop(slot);
            });
        }
    };

    stop.run_until_cancelled(accepting).await;
    open
}
