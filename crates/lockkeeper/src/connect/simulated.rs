//! Lets a simulation replace the resolver and the sockets of all keepers that are built on its thread.
//!
//! Such a keeper has no thread of its own. It runs on the simulation's runtime, whose clock is paused.

use std::cell::RefCell;
use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

thread_local! {
    static NETWORK: RefCell<Option<Arc<dyn ByteNetwork>>> = const { RefCell::new(None) };
}

/// A connection on a [`ByteNetwork`].
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// What a keeper needs from the operating system to reach a server.
pub trait ByteNetwork: Send + Sync {
    /// Looks a host name up.
    fn resolve(&self, host: &str) -> Vec<SocketAddr>;

    /// Opens a connection, which has no TLS.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn ByteStream>>>;
}

/// Puts the keepers of this thread on `network`, until the result is dropped.
pub fn use_network(network: Arc<dyn ByteNetwork>) -> impl Sized {
    DropGuard::new(NETWORK.replace(Some(network)), |previous| NETWORK.set(previous))
}

pub(crate) fn network() -> Option<Arc<dyn ByteNetwork>> {
    NETWORK.with_borrow(Clone::clone)
}
