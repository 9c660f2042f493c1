//! A relay that counts and delays PostgreSQL's statements.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::free_address;

#[derive(Debug, Default)]
struct Traffic {
    connections: AtomicU32,
    statements: AtomicU32,
    delay: watch::Sender<Duration>,
}

/// A relay in front of a server or pooler without TLS. It runs on the caller's runtime.
#[derive(Debug)]
pub struct StatementRelay {
    address: SocketAddr,
    traffic: Arc<Traffic>,
    task: JoinHandle<()>,
}

impl StatementRelay {
    /// Starts a relay to `server` on a free port.
    pub async fn start(server: SocketAddr) -> Self {
        let address = free_address();
        let traffic = Arc::<Traffic>::default();
        let listener = TcpListener::bind(address).await.expect("the relay's port is free");
        let task = tokio::spawn(accept(listener, server, Arc::clone(&traffic)));
        Self { address, traffic, task }
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// How many connections are open.
    #[must_use]
    pub fn connections(&self) -> u32 {
        self.traffic.connections.load(Ordering::SeqCst)
    }

    /// How many statements the clients have sent. Several in one query count as one.
    #[must_use]
    pub fn statements(&self) -> u32 {
        self.traffic.statements.load(Ordering::SeqCst)
    }

    /// Makes each statement wait, as in the queue of a busy pooler. Logging in stays fast.
    pub fn delay_each_by(&self, delay: Duration) {
        self.traffic.delay.send_replace(delay);
    }
}

impl Drop for StatementRelay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, server: SocketAddr, traffic: Arc<Traffic>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let traffic = Arc::clone(&traffic);
        connections.spawn(async move {
            traffic.connections.fetch_add(1, Ordering::SeqCst);
            let _ = serve(client, server, &traffic).await;
            traffic.connections.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

async fn serve(mut client: TcpStream, server: SocketAddr, traffic: &Traffic) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let (from_client, mut to_client) = client.split();
    let (mut from_server, to_server) = server.split();
    tokio::select! {
        ended = forward_requests(from_client, to_server, traffic) => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}

async fn forward_requests(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, traffic: &Traffic) -> io::Result<()> {
    let mut unsent = Vec::new();
    loop {
        // The messages that open a connection have no type, so they start with the high byte of their length.
        let mut kind = [0];
        from.peek(&mut kind).await?;
        if kind != [0] {
            unsent.push(from.read_u8().await?);
        }
        let length = from.read_u32().await?;
        unsent.extend(length.to_be_bytes());
        (&mut from).take(u64::from(length) - 4).read_to_end(&mut unsent).await?;

        match &kind {
            // Parse, Bind, Describe and Execute belong to the Sync that follows them.
            b"P" | b"B" | b"D" | b"E" => continue,
            b"Q" | b"S" => {
                traffic.statements.fetch_add(1, Ordering::SeqCst);
                let delay = *traffic.delay.borrow();
                tokio::time::sleep(delay).await;
            }
            _ => {}
        }

        to.write_all(&unsent).await?;
        unsent.clear();
    }
}
