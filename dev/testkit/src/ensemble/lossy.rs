//! A relay that knows where the replies of etcd, ZooKeeper and PostgreSQL end, and loses exactly one of them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use crate::free_address;

/// The type of an HTTP/2 frame that carries a message.
const DATA_FRAME: u8 = 0;

/// The request id in ZooKeeper's reply to a ping.
const PING_ID: [u8; 4] = (-2_i32).to_be_bytes();

/// The type of PostgreSQL's message with one row.
const DATA_ROW: u8 = b'D';

#[derive(Clone, Copy, Debug)]
pub(crate) enum Framing {
    Http2,
    ZooKeeper,
    Postgres,
}

#[derive(Debug, Default)]
struct ReplyCount {
    seen: AtomicU64,
    /// The number of the reply to lose, or 0.
    doomed: AtomicU64,
}

/// A relay without TLS in front of one member. Watch events count as replies, and pings do not.
#[derive(Debug)]
pub struct LossyRelay {
    address: SocketAddr,
    count: Arc<ReplyCount>,
    task: JoinHandle<()>,
}

impl LossyRelay {
    /// Starts the relay on the caller's runtime.
    pub(crate) async fn start(framing: Framing, server: SocketAddr) -> Self {
        let address = free_address();
        let count = Arc::<ReplyCount>::default();
        let listener = TcpListener::bind(address).await.expect("the relay's port is free");

        let shared = Arc::clone(&count);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(serve(framing, client, server, Arc::clone(&shared)));
            }
        });
        Self { address, count, task }
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Counts from 1 again, and closes the connection instead of delivering the reply `number`. Zero loses none.
    pub fn lose_reply(&self, number: u64) {
        self.count.seen.store(0, Ordering::SeqCst);
        self.count.doomed.store(number, Ordering::SeqCst);
    }

    /// How many replies the server has sent since the last call of [`lose_reply`](Self::lose_reply).
    #[must_use]
    pub fn replies(&self) -> u64 {
        self.count.seen.load(Ordering::SeqCst)
    }
}

impl Drop for LossyRelay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(framing: Framing, mut client: TcpStream, server: SocketAddr, count: Arc<ReplyCount>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let (mut from_client, to_client) = client.split();
    let (from_server, mut to_server) = server.split();
    tokio::select! {
        ended = copy(&mut from_client, &mut to_server) => ended.map(drop),
        ended = forward_replies(framing, from_server, to_client, &count) => ended,
    }
}

/// Forwards frames, until the next one is the reply to lose.
async fn forward_replies(
    framing: Framing,
    from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    count: &ReplyCount,
) -> io::Result<()> {
    // Where a frame's header has the length, the size of the header, and how much of the header that length counts.
    let (length_bytes, header_bytes, counted) = match framing {
        Framing::Http2 => (0..3, 9, 0),
        Framing::ZooKeeper => (0..4, 4, 0),
        Framing::Postgres => (1..5, 5, 4),
    };

    let mut from = BufReader::new(from);
    loop {
        let mut frame = vec![0; header_bytes];
        from.read_exact(&mut frame).await?;
        let digits = frame[length_bytes.clone()].iter();
        let length = digits.fold(0, |length, digit| (length << 8) | usize::from(*digit));
        frame.resize(header_bytes + length - counted, 0);
        from.read_exact(&mut frame[header_bytes..]).await?;

        let is_reply = match framing {
            Framing::Http2 => frame[length_bytes.end] == DATA_FRAME && length > 0,
            Framing::ZooKeeper => !frame[header_bytes..].starts_with(&PING_ID),
            Framing::Postgres => frame[0] == DATA_ROW,
        };

        if is_reply && count.seen.fetch_add(1, Ordering::SeqCst) + 1 == count.doomed.load(Ordering::SeqCst) {
            return Ok(());
        }
        to.write_all(&frame).await?;
    }
}
