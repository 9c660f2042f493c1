//! The client's end of a connection.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

use crate::RedisWorld;
use crate::fault::{Host, Path};

/// The pauses after which Linux sends an unanswered SYN again, in seconds.
const SYN_PAUSES: [u64; 7] = [1, 2, 4, 8, 16, 32, 64];

/// A TCP connection to a node. Dropping it closes the connection, after the bytes that are still on their way.
#[derive(Debug)]
pub struct ClientStream {
    world: RedisWorld,
    connection: usize,
}

impl RedisWorld {
    /// Opens a connection to an [address](Self::address) of this world.
    ///
    /// # Errors
    /// As for a real socket: if the connection is refused, or after two minutes without an answer.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<ClientStream> {
        let target = self.world().target_of(address);
        for pause in SYN_PAUSES {
            if let Some(node) = target.node {
                let latency = self.world().latency(target.process, node);
                sleep(2 * latency).await;

                let mut world = self.world();
                match world.round_trip(Host::Process(target.process), node) {
                    Path::Drops => {}
                    Path::Resets => return Err(io::ErrorKind::ConnectionRefused.into()),
                    Path::Open => {
                        let connection = world.accept(target.process, node);
                        let world = self.clone();
                        return Ok(ClientStream { world, connection });
                    }
                }
            }
            sleep(Duration::from_secs(pause)).await;
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut world = self.world.world();
        let client = &mut world.connection(self.connection).client;
        if client.received.is_empty() {
            if let Some(error) = client.error {
                return Poll::Ready(Err(error.into()));
            }
            client.reader = Some(context.waker().clone());
            return Poll::Pending;
        }

        let length = client.received.len().min(buffer.remaining());
        buffer.put_slice(&client.received[..length]);
        client.received.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut world = self.world.world();
        if let Some(error) = world.connection(self.connection).client.error {
            return Poll::Ready(Err(error.into()));
        }
        world.send_to_server(self.connection, Some(bytes.to_vec()));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        let mut world = self.world.world();
        world.connection(self.connection).client.is_dropped = true;
        world.send_to_server(self.connection, None);
    }
}
