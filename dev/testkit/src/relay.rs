//! A TCP relay that holds back or cuts traffic, whatever its protocol.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::free_address;

/// Runs all relays, so that they work from any runtime and outlive it.
pub(crate) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a runtime for the relays")
});

/// From the request that contains `text` on, one direction is held.
#[derive(Clone, Copy, Debug)]
struct Trigger {
    text: &'static str,
    /// Otherwise the replies are held.
    holds_requests: bool,
}

#[derive(Clone, Debug, Default)]
struct Controls {
    /// Where new connections lead instead of the first server.
    upstream: Option<SocketAddr>,
    hold_requests: bool,
    hold_replies: bool,
    trigger: Option<Trigger>,
    /// Processes whose connections are held in both directions.
    held_processes: Vec<u32>,
    /// A connection goes silent for good at a request that contains this text.
    jam: Option<&'static str>,
    /// How many of the next connections are silent for good.
    to_swallow: usize,
    /// How many of the next connections are closed at once.
    to_refuse: usize,
    /// How long each new connection waits before it is relayed.
    connection_delay: Duration,
    /// How often each of these was called.
    forgettings: u64,
    cuts: u64,
    strandings: u64,
    releases: u64,
}

#[derive(Debug, Default)]
struct State {
    controls: watch::Sender<Controls>,
    /// How many bytes were held back since the last release.
    held: AtomicUsize,
    reply_bytes: AtomicUsize,
    accepted: AtomicUsize,
}

/// A relay in front of one server. Dropping it closes its connections.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    state: Arc<State>,
    task: JoinHandle<()>,
}

impl Relay {
    /// Starts a relay to `server` on a free port.
    #[must_use]
    pub fn start(server: SocketAddr) -> Self {
        Self::between(free_address(), server)
    }

    /// Starts a relay to `server` on `address`, such as that of a server that was killed.
    #[must_use]
    pub fn between(address: SocketAddr, server: SocketAddr) -> Self {
        let listener = std::net::TcpListener::bind(address).expect("the relay's port is free");
        listener.set_nonblocking(true).expect("a socket option");
        let state = Arc::<State>::default();
        let task = RUNTIME.spawn(accept(listener, server, Arc::clone(&state)));
        Self { address, state, task }
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends new connections to another server; open ones stay where they are.
    pub fn set_upstream(&self, server: SocketAddr) {
        self.change(|controls| controls.upstream = Some(server));
    }

    /// Holds back what clients send, on new connections too.
    pub fn hold_requests(&self) {
        self.change(|controls| controls.hold_requests = true);
    }

    /// Holds back what the server sends, on new connections too.
    pub fn hold_replies(&self) {
        self.change(|controls| controls.hold_replies = true);
    }

    /// Holds back the next request that contains `text`, and all later ones.
    pub fn hold_requests_from(&self, text: &'static str) {
        let trigger = Trigger {
            text,
            holds_requests: true,
        };
        self.change(|controls| controls.trigger = Some(trigger));
    }

    /// Delivers the next request that contains `text`, and holds back all replies from then on.
    pub fn hold_replies_from(&self, text: &'static str) {
        let trigger = Trigger {
            text,
            holds_requests: false,
        };
        self.change(|controls| controls.trigger = Some(trigger));
    }

    /// Silences for good each connection that carries a request with `text`. The others keep working.
    pub fn jam_connections_with(&self, text: &'static str) {
        self.change(|controls| controls.jam = Some(text));
    }

    /// Accepts the next `count` connections and never answers them, like a proxy that is changing its route.
    pub fn swallow_connections(&self, count: usize) {
        self.change(|controls| controls.to_swallow = count);
    }

    /// Closes the next `count` connections at once, like a server that is restarting.
    pub fn refuse_connections(&self, count: usize) {
        self.change(|controls| controls.to_refuse = count);
    }

    /// Lets each new connection wait before its first bytes are relayed, as in a queue of TLS handshakes.
    pub fn delay_new_connections(&self, delay: Duration) {
        self.change(|controls| controls.connection_delay = delay);
    }

    /// Silences all open connections for good, and lets new connections work.
    pub fn forget_connections(&self) {
        self.change(|controls| controls.forgettings += 1);
        self.release();
    }

    /// How many connections the clients have opened.
    #[must_use]
    pub fn accepted(&self) -> usize {
        self.state.accepted.load(Ordering::SeqCst)
    }

    /// How many bytes the server has sent to its clients.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        self.state.reply_bytes.load(Ordering::SeqCst)
    }

    /// Holds back both directions, like a silent network.
    pub fn hold(&self) {
        self.partition(true, &[]);
    }

    /// Holds back all connections, or only those opened by `processes`.
    pub(crate) fn partition(&self, all: bool, processes: &[u32]) {
        self.change(|controls| {
            controls.hold_requests = all;
            controls.hold_replies = all;
            controls.held_processes = processes.to_vec();
        });
    }

    /// How many bytes were held back since the last [`release`](Self::release).
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.state.held.load(Ordering::SeqCst)
    }

    /// Delivers what was held back, and stops holding.
    pub fn release(&self) {
        self.change(|controls| {
            controls.hold_requests = false;
            controls.hold_replies = false;
            controls.releases += 1;
        });
        self.state.held.store(0, Ordering::SeqCst);
    }

    /// Closes all connections and discards what was held back. Clients can connect again.
    pub fn cut(&self) {
        self.change(|controls| controls.cuts += 1);
    }

    /// Closes only the clients' side of all connections, and lets new connections work.
    ///
    /// The requests that were held back reach the server late, at the next [`release`](Self::release).
    pub fn strand(&self) {
        self.change(|controls| {
            controls.hold_requests = false;
            controls.hold_replies = false;
            controls.strandings += 1;
        });
    }

    fn change(&self, change: impl FnOnce(&mut Controls)) {
        self.state.controls.send_modify(change);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: std::net::TcpListener, server: SocketAddr, state: Arc<State>) {
    let listener = TcpListener::from_std(listener).expect("a runtime with sockets");
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((client, _)) = accepted {
                connections.spawn(serve(client, server, Arc::clone(&state)));
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Waits briefly for a server that is about to listen, such as a new leader. Its clients would retry a refused
/// connection, but not one that the relay has accepted and closed.
async fn connect(server: SocketAddr) -> std::io::Result<TcpStream> {
    for _ in 0..25 {
        match TcpStream::connect(server).await {
            Ok(stream) => return Ok(stream),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
    TcpStream::connect(server).await
}

/// Relays one connection until either side closes it.
async fn serve(mut client: TcpStream, server: SocketAddr, state: Arc<State>) -> std::io::Result<()> {
    let mut changes = state.controls.subscribe();
    let first = changes.borrow().clone();
    state.accepted.fetch_add(1, Ordering::SeqCst);

    if first.to_refuse > 0 {
        state
            .controls
            .send_modify(|controls| controls.to_refuse = first.to_refuse - 1);
        return Ok(());
    }
    if first.to_swallow > 0 {
        state
            .controls
            .send_modify(|controls| controls.to_swallow = first.to_swallow - 1);
    }

    if !first.connection_delay.is_zero() {
        tokio::time::sleep(first.connection_delay).await;
    }
    let mut server = connect(first.upstream.unwrap_or(server)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let mut requests = Vec::new();
    let mut replies = Vec::new();
    let mut releases = first.releases;
    let mut processes = Vec::new();
    let mut silent = first.to_swallow > 0;
    loop {
        let now = changes.borrow_and_update().clone();
        if now.cuts != first.cuts {
            return Ok(());
        } else if now.strandings != first.strandings {
            break;
        }
        releases = now.releases;

        silent |= now.forgettings != first.forgettings;
        silent |= now.jam.is_some_and(|text| contains(&requests, text));
        if let Some(Trigger { text, holds_requests }) = now.trigger
            && contains(&requests, text)
        {
            state.controls.send_modify(|controls| {
                controls.trigger = None;
                controls.hold_requests = holds_requests;
                controls.hold_replies = !holds_requests;
            });
            if holds_requests {
                state.held.fetch_add(requests.len(), Ordering::SeqCst);
            }
            continue;
        }

        if processes != now.held_processes {
            processes = now.held_processes;
            // Listing the sockets is slow, and must not stall the relays of other tests.
            silent = tokio::task::block_in_place(|| processes.iter().any(|pid| was_opened_by(&client, *pid)));
        }

        let held = |direction: bool| (silent || direction).then_some(&state.held);
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let undelivered = replies.len();
        let ended = tokio::select! {
            biased;
            _ = changes.changed() => false,
            ended = forward(from_client, &mut requests, to_server, held(now.hold_requests)) => ended?,
            ended = forward(from_server, &mut replies, to_client, held(now.hold_replies)) => ended?,
        };

        let received = replies.len().saturating_sub(undelivered);
        state.reply_bytes.fetch_add(received, Ordering::SeqCst);
        if ended {
            return Ok(());
        }
    }

    // The connection is stranded: the client's side closes, and its requests wait for the next release.
    drop(client);
    let _ = changes.wait_for(|now| now.releases != releases).await;
    server.write_all(&requests).await?;
    // The connection stays open, or the server would cancel the requests.
    tokio::io::copy(&mut server, &mut tokio::io::sink()).await.map(drop)
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|part| part == text.as_bytes())
}

/// Reads or writes once, and returns whether the sender has closed. A held direction only reads, and never returns.
async fn forward(
    mut from: ReadHalf<'_>,
    buffer: &mut Vec<u8>,
    mut to: WriteHalf<'_>,
    held: Option<&AtomicUsize>,
) -> std::io::Result<bool> {
    buffer.reserve(16 << 10);
    if let Some(held) = held {
        while let Ok(count @ 1..) = from.read_buf(buffer).await {
            held.fetch_add(count, Ordering::SeqCst);
        }
        return std::future::pending().await;
    }

    if buffer.is_empty() {
        return Ok(from.read_buf(buffer).await? == 0);
    }
    let count = to.write(buffer).await?;
    buffer.drain(..count);
    Ok(false)
}

/// Whether the process has the other end of an accepted connection.
fn was_opened_by(client: &TcpStream, pid: u32) -> bool {
    let (Ok(from), Ok(to)) = (client.peer_addr(), client.local_addr()) else {
        return false;
    };

    let [from, to] = [from, to].map(|address| format!(":{:04X}", address.port()));
    // The kernel can skip a line while the table changes.
    let socket = (0..5).find_map(|_| {
        let table = fs::read_to_string("/proc/net/tcp").expect("Linux lists its sockets");
        table.lines().filter(|line| line.contains(&from)).find_map(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            (fields[1].ends_with(&from) && fields[2].ends_with(&to)).then(|| format!("socket:[{}]", fields[9]))
        })
    });

    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    socket.is_some_and(|socket| {
        files.any(|file| fs::read_link(file.path()).is_ok_and(|link| link.as_os_str() == &*socket))
    })
}
