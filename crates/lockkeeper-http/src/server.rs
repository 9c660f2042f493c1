//! Accepts and serves connections within limits.

use crate::peers::Peers;
use crate::stream::Stream;
use axum::Router;
use hyper::Request;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use std::future::ready;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Maximum size in bytes of a request's head, and of the read buffer for its body.
const MAX_BUFFER_BYTES: usize = 16 * 1024;
const MAX_HEADERS: usize = 64;
/// The pause after a failed `accept`. The usual cause is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Limits on the resources that clients can use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of open connections. Further clients wait until a connection closes.
    pub connections: usize,
    /// Maximum number of open connections per client address, loopback included. Further connections are closed.
    pub connections_of_one_peer: usize,
    /// Timeout for receiving the head of a request. It also limits how long a connection may be idle.
    pub reading: Duration,
    /// Timeout for a write that makes no progress because the client does not read.
    pub writing: Duration,
}

impl Limits {
    /// Allows `connections` in total and half of them per peer, with timeouts of 10 seconds.
    #[must_use]
    pub const fn new(connections: usize) -> Self {
        Self {
            connections,
            connections_of_one_peer: connections.div_ceil(2),
            reading: Duration::from_secs(10),
            writing: Duration::from_secs(10),
        }
    }
}

/// The address from which a request came, as an extension of the request.
#[derive(Clone, Copy, Debug)]
pub struct Peer(pub SocketAddr);

// The public functions take and return trait objects, so that hyper is compiled once, here, and not in each caller.
type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A byte stream that can carry HTTP, such as TCP or TLS.
pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

/// Wraps an accepted connection, for example in TLS. Returning `None` closes the connection.
pub type Handshake = Box<dyn Fn(Stream) -> BoxFuture<Option<Box<dyn Transport>>> + Send>;

/// Accepts and serves connections until `stop` is cancelled.
///
/// Use the returned [`GracefulShutdown`] to close the remaining connections, each after its current request. When a
/// client disconnects, the future of its handler is dropped.
#[must_use = "nothing is served until the future is polled"]
pub fn serve(
    listener: TcpListener,
    router: Router,
    limits: Limits,
    stop: CancellationToken,
) -> BoxFuture<GracefulShutdown> {
    let plain: Handshake = Box::new(|stream| Box::pin(ready(Some(Box::new(stream) as Box<dyn Transport>))));
    serve_over(plain, listener, router, limits, stop)
}

/// Like [`serve`], but passes each connection through `handshake` first.
#[must_use = "nothing is served until the future is polled"]
pub fn serve_over(
    handshake: Handshake,
    listener: TcpListener,
    router: Router,
    limits: Limits,
    stop: CancellationToken,
) -> BoxFuture<GracefulShutdown> {
    Box::pin(accept_connections(handshake, listener, router, limits, stop))
}

async fn accept_connections(
    handshake: Handshake,
    listener: TcpListener,
    router: Router,
    limits: Limits,
    stop: CancellationToken,
) -> GracefulShutdown {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits.reading)
        .max_headers(MAX_HEADERS)
        .max_buf_size(MAX_BUFFER_BYTES);
    let slots = Arc::new(Semaphore::new(limits.connections));
    let peers = Peers::default();
    let graceful = GracefulShutdown::new();
    let service = TowerToHyperService::new(router);
    loop {
        let accepted = async {
            // Acquire a slot first, so that excess clients wait in the kernel's backlog.
            let slot = Arc::clone(&slots).acquire_owned().await.ok()?;
            match listener.accept().await {
                Ok((stream, peer)) => Some((slot, stream, peer)),
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    None
                }
            }
        };
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            accepted = accepted => accepted,
        };
        let Some((slot, stream, peer)) = accepted else { continue };
        let Some(counted) = peers.count(peer.ip(), limits.connections_of_one_peer) else {
            tracing::debug!(%peer, "too many connections of one peer");
            continue;
        };
        // Responses are small, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let stream = handshake(Stream::new(stream, limits.writing));
        let service = service.clone();
        let service = service_fn(move |mut request: Request<_>| {
            request.extensions_mut().insert(Peer(peer));
            service.call(request)
        });
        let (builder, watcher) = (builder.clone(), graceful.watcher());
        tokio::spawn(async move {
            if let Ok(Some(stream)) = timeout(limits.reading, stream).await {
                let connection = builder.serve_connection(TokioIo::new(stream), service);
                if let Err(error) = watcher.watch(connection).await {
                    tracing::debug!(%error, "a connection ended");
                }
            }
            drop((counted, slot));
        });
    }
    graceful
}
