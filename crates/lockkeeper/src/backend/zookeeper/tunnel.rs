//! Adds TLS to the ZooKeeper driver, through a tunnel on a loopback port of this process.
//!
//! The driver has TLS of its own, which does not suit Lockkeeper for two reasons:
//!
//! - Lockkeeper chooses the IP address to connect to, but the certificate must match the host name. The driver cannot
//!   take the address and the name separately.
//! - The driver would install a default cryptography provider for the whole process, which affects the application.
//!
//! The driver also accepts no ready-made stream, only a host and a port. So it connects in plain text to the tunnel,
//! which forwards its bytes over a TLS stream that Lockkeeper has opened.
//!
//! Any local process could connect to that port too, and would then act with the client's certificate. So the driver
//! must identify itself with a secret. It sends that secret as the session timeout in its first message, and the tunnel
//! replaces it with the real timeout. The tunnel accepts only one connection, and forwards nothing until it has seen
//! the secret.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpListener;

use crate::connect::ServerStream;

/// Where a connect request has its timeout: after its length, the protocol version and the last transaction id.
const TIMEOUT_OFFSET: usize = 4 + 4 + 8;

/// The entrance of a tunnel for one connection.
pub(super) struct Tunnel {
    listener: TcpListener,
    /// The session timeout in milliseconds that identifies the driver.
    secret: u32,
}

impl Tunnel {
    pub(super) async fn bind() -> io::Result<Self> {
        let loopback: [SocketAddr; 2] = [(Ipv4Addr::LOCALHOST, 0).into(), (Ipv6Addr::LOCALHOST, 0).into()];
        let random = u32::from_ne_bytes(crate::base::random::bytes());
        Ok(Self {
            listener: TcpListener::bind(&loopback[..]).await?,
            // The secret must work as a timeout: a positive 32-bit number, so large that the driver does not time out
            // while it connects. Bit 30 makes it at least 12 days, and the 30 bits below it are random.
            secret: (random >> 2) | (1 << 30),
        })
    }

    /// The address to which the driver connects.
    pub(super) fn entrance(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// The session timeout that the driver must ask for.
    pub(super) fn secret_timeout(&self) -> Duration {
        Duration::from_millis(self.secret.into())
    }

    /// Accepts one connection, checks its secret, and forwards it to `server` until either side closes.
    pub(super) async fn forward(&self, mut server: ServerStream, session_timeout: Duration) -> io::Result<()> {
        let (mut driver, _) = self.listener.accept().await?;
        driver.set_nodelay(true)?;

        let mut head = [0; TIMEOUT_OFFSET + 4];
        driver.read_exact(&mut head).await?;
        if head[TIMEOUT_OFFSET..] != self.secret.to_be_bytes() {
            return Err(io::Error::other(
                "another program connected to the client's loopback port",
            ));
        }

        let timeout_ms = i32::try_from(session_timeout.as_millis()).unwrap_or(i32::MAX);
        head[TIMEOUT_OFFSET..].copy_from_slice(&timeout_ms.to_be_bytes());
        server.write_all(&head).await?;
        copy_bidirectional(&mut driver, &mut server).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[test]
    async fn another_program_cannot_use_the_tunnel() {
        let tunnel = Tunnel::bind().await.unwrap();
        let (server, mut received) = tokio::io::duplex(64);

        let mut stranger = TcpStream::connect(tunnel.entrance().unwrap()).await.unwrap();
        let request = [45, 0, 0, 0, tunnel.secret ^ 1, 0, 0].map(u32::to_be_bytes).concat();
        stranger.write_all(&request).await.unwrap();
        stranger.shutdown().await.unwrap();
        received.shutdown().await.unwrap();

        let forwarded = tunnel.forward(Box::new(server), Duration::from_secs(30)).await;
        assert_eq!(received.read_to_end(&mut Vec::new()).await.unwrap(), 0);
        assert!(forwarded.is_err());
    }
}
