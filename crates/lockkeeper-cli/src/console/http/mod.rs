//! The console's HTTP/1 server. It limits the number of connections, and disconnects slow clients.

mod hosts;
mod peers;
#[cfg(test)]
mod tests;

pub(super) use hosts::Hosts;
pub(super) use peers::network;

use self::peers::Peers;
use crate::runtime::spawn;
use axum::Router;
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_io_timeout::TimeoutWriter;
use tokio_util::sync::CancellationToken;

/// Maximum size in bytes of a request's head, and of the read buffer for its body.
const MAX_BUFFER_BYTES: usize = 16 * 1024;
const MAX_HEADERS: usize = 64;
/// The pause after a failed `accept`. The usual cause is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Limits on the resources that clients can use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Maximum number of open connections. Further clients wait until a connection closes.
    pub(super) connections: usize,
    /// Maximum number of open connections per client address, loopback included. Further connections are closed.
    pub(super) connections_of_one_peer: usize,
    /// Timeout for receiving the head of a request. It also applies to the TLS handshake, and to an idle connection.
    pub(super) reading: Duration,
    /// Timeout for a write that makes no progress because the client does not read.
    pub(super) writing: Duration,
}

impl Limits {
    /// Allows `connections` in total and half of them per peer, with timeouts of 10 seconds.
    pub(super) const fn new(connections: usize) -> Self {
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
pub(super) struct Peer(pub(super) SocketAddr);

/// A byte stream that can carry HTTP, such as TCP or TLS.
pub(super) trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

/// Wraps an accepted connection, for example in TLS. Returning `None` closes the connection.
pub(super) type Handshake = Box<dyn Fn(Box<dyn Transport>) -> BoxFuture<'static, Option<Box<dyn Transport>>> + Send>;

/// Accepts and serves connections until `stop` is cancelled.
///
/// Use the returned [`GracefulShutdown`] to close the remaining connections, each after its current request. When a
/// client disconnects, the future of its handler is dropped.
pub(super) async fn serve(
    handshake: Option<Handshake>,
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
                Err(_) => {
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
            continue;
        };

        // Responses are small, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let mut stream = TimeoutWriter::new(stream);
        stream.set_timeout(Some(limits.writing));
        let stream: Box<dyn Transport> = Box::new(Box::pin(stream));
        let stream = match &handshake {
            Some(handshake) => handshake(stream),
            None => Box::pin(async { Some(stream) }),
        };

        let service = service.clone();
        let service = service_fn(move |mut request: Request<_>| {
            request.extensions_mut().insert(Peer(peer));
            service.call(request)
        });

        let builder = builder.clone();
        let watcher = graceful.watcher();
        spawn(async move {
            if let Ok(Some(stream)) = timeout(limits.reading, stream).await {
                let connection = builder.serve_connection(TokioIo::new(stream), service);
                // An error concerns only this client.
                let _ = watcher.watch(connection).await;
            }
            drop((counted, slot));
        });
    }

    graceful
}
