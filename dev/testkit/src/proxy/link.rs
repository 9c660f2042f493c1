//! Relays traffic between one client connection and its server connection.
//!
//! Four loops run concurrently: read requests, write requests, read replies, write replies. The readers split the
//! stream into whole values and compute when each is due. The writers apply the faults in order. Requests still reach
//! the server after the client disconnects.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Shared;
use super::journal::Request;
use super::ledger::{Ledger, Origin, subscribes};
use super::matcher::Sight;
use super::rule::{Fault, RuleState, Way};
use crate::resp::{self, Malformed};

/// How long the server gets to answer what a cut connection has sent.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Link {
    number: u64,
    shared: Arc<Shared>,
    subscriber: AtomicBool,
    /// Whether the traffic is now a raw stream, which is forwarded without parsing.
    opaque: AtomicBool,
    /// In a black hole.
    lost: AtomicBool,
    ledger: Mutex<Ledger>,
    reset: Notify,
}

struct Piece {
    bytes: Vec<u8>,
    due: Instant,
    request: Option<Arc<Request>>,
    duplicate: bool,
}

impl Piece {
    /// Sets no timer for a piece without a delay, because a timer would round up to the next millisecond.
    async fn wait_until_due(&self) {
        if self.due > Instant::now() {
            sleep_until(self.due).await;
        }
    }
}

/// How a connection ends.
enum End {
    Closed,
    Reset(Vec<Arc<RuleState>>),
    Cut(Vec<Arc<RuleState>>),
}

/// Unregisters the connection when its task ends or is dropped.
struct Registration(Arc<Link>);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.shared.links().remove(&self.0.number);
    }
}

/// Serves one accepted connection until it ends.
pub(super) async fn serve(shared: Arc<Shared>, number: u64, mut client: TcpStream) {
    let link = Arc::new(Link {
        number,
        shared: Arc::clone(&shared),
        subscriber: AtomicBool::new(false),
        opaque: AtomicBool::new(false),
        lost: AtomicBool::new(false),
        ledger: Mutex::default(),
        reset: Notify::new(),
    });
    shared.links().insert(number, Arc::clone(&link));
    let registration = Registration(Arc::clone(&link));

    let connected = tokio::select! {
        biased;
        () = link.reset.notified() => None,
        connected = TcpStream::connect(shared.upstream()) => connected.ok(),
    };
    let Some(mut server) = connected else {
        // The server is unreachable. A reset is the closest thing to a closed port.
        let _ = client.set_zero_linger();
        drop(client);
        return;
    };

    let _ = server.set_nodelay(true);
    let _ = client.set_nodelay(true);
    let end = tokio::select! {
        biased;
        () = link.reset.notified() => End::Reset(Vec::new()),
        end = link.run(&mut client, &mut server) => end,
    };

    if !matches!(end, End::Closed) {
        let _ = client.set_zero_linger();
    }
    drop(client);
    drop(registration);

    match end {
        End::Closed => {}
        End::Reset(rules) => note_fired(&rules),
        End::Cut(rules) => {
            note_fired(&rules);
            drain(server).await;
        }
    }
}

fn note_fired(rules: &[Arc<RuleState>]) {
    for rule in rules {
        rule.note_fired();
    }
}

/// Reads the remaining replies. Closing with unread replies could discard requests that the server has not read.
async fn drain(mut server: TcpStream) {
    let _ = server.shutdown().await;
    let mut sink = tokio::io::sink();
    let _ = timeout(DRAIN_TIMEOUT, tokio::io::copy(&mut server, &mut sink)).await;
}

impl Link {
    pub(super) fn sight(&self) -> Sight {
        Sight {
            connection: self.number,
            subscriber: self.subscriber.load(Ordering::Relaxed),
        }
    }

    pub(super) fn reset(&self) {
        self.reset.notify_one();
    }

    async fn run(&self, client: &mut TcpStream, server: &mut TcpStream) -> End {
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let (request_in, request_out) = mpsc::unbounded_channel();
        let (reply_in, reply_out) = mpsc::unbounded_channel();

        let traffic = async {
            tokio::try_join!(
                self.read_requests(from_client, request_in),
                self.write_requests(request_out, to_server),
                self.read_replies(from_server, reply_in),
                self.write_replies(reply_out, to_client),
            )
        };
        traffic.await.map_or_else(|end| end, |_| End::Closed)
    }

    async fn read_requests(&self, mut client: ReadHalf<'_>, queue: mpsc::UnboundedSender<Piece>) -> Result<(), End> {
        let mut buffer = Vec::new();
        while read_more(&mut client, &mut buffer).await {
            while let Some(bytes) = self.cut(&mut buffer, resp::request_length) {
                let request = if self.opaque.load(Ordering::Relaxed) {
                    None
                } else {
                    self.note(&bytes)
                };

                let due = self.due(Way::Requests, request.as_deref());
                let _ = queue.send(Piece {
                    bytes,
                    due,
                    request,
                    duplicate: false,
                });
            }
        }
        Ok(())
    }

    /// Records a request in the journal. Skips empty lines, which the server does not answer.
    fn note(&self, bytes: &[u8]) -> Option<Arc<Request>> {
        let words = resp::arguments(bytes);
        if words.is_empty() {
            return None;
        }

        let request = self.shared.journal().note(self.number, words);
        if subscribes(&request.command) {
            self.subscriber.store(true, Ordering::Relaxed);
        }
        // After these commands the server no longer sends one reply per request.
        if matches!(request.command.as_str(), "PSYNC" | "SYNC" | "MONITOR") {
            self.opaque.store(true, Ordering::Relaxed);
        }
        Some(request)
    }

    async fn write_requests(
        &self,
        mut queue: mpsc::UnboundedReceiver<Piece>,
        mut server: WriteHalf<'_>,
    ) -> Result<(), End> {
        while let Some(piece) = queue.recv().await {
            piece.wait_until_due().await;
            let request = piece.request.as_ref();
            if !self.may_pass(Way::Requests, request.map(Arc::as_ref)).await {
                continue;
            }

            let due = |wanted: fn(Fault) -> bool| {
                let request = request.map(Arc::as_ref);
                self.shared.book.due(Way::Requests, self.sight(), request, wanted)
            };
            let repeats = due(|fault| matches!(fault, Fault::RepeatRequest));
            let cuts = due(|fault| matches!(fault, Fault::CutAfterRequest));
            let sends = if repeats.is_empty() { 1 } else { 2 };

            if let Some(request) = request {
                let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
                ledger.expect(request, false);
                if sends == 2 {
                    ledger.expect(request, true);
                }
            }

            for _ in 0..sends {
                if !self.write(&mut server, &piece, Way::Requests).await {
                    // The server disconnected. The reply side will end this connection.
                    return Ok(());
                }
            }

            note_fired(&repeats);
            if !cuts.is_empty() {
                return Err(End::Cut(cuts));
            }
        }

        self.stay_if_lost().await;
        let _ = server.shutdown().await;
        Ok(())
    }

    async fn read_replies(&self, mut server: ReadHalf<'_>, queue: mpsc::UnboundedSender<Piece>) -> Result<(), End> {
        let mut buffer = Vec::new();
        while read_more(&mut server, &mut buffer).await {
            while let Some(bytes) = self.cut(&mut buffer, resp::value_length) {
                let origin = if self.opaque.load(Ordering::Relaxed) {
                    Origin::Message
                } else {
                    self.ledger
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .origin(&bytes)
                };
                let (request, duplicate) = match origin {
                    Origin::Reply(request) => (Some(request), false),
                    Origin::Copy => (None, true),
                    Origin::Message => {
                        self.shared.journal().message_bytes += bytes.len() as u64;
                        (None, false)
                    }
                };

                let due = if duplicate {
                    Instant::now()
                } else {
                    self.due(Way::Replies, request.as_deref())
                };
                let _ = queue.send(Piece {
                    bytes,
                    due,
                    request,
                    duplicate,
                });
            }
        }
        Ok(())
    }

    async fn write_replies(
        &self,
        mut queue: mpsc::UnboundedReceiver<Piece>,
        mut client: WriteHalf<'_>,
    ) -> Result<(), End> {
        let mut gone = false;
        while let Some(piece) = queue.recv().await {
            if piece.duplicate {
                continue;
            }

            piece.wait_until_due().await;
            let request = piece.request.as_deref();
            if !self.may_pass(Way::Replies, request).await {
                continue;
            }

            let swallow = |fault| matches!(fault, Fault::SwallowReplyThenReset);
            let swallows = self.shared.book.due(Way::Replies, self.sight(), request, swallow);
            if !swallows.is_empty() {
                return Err(End::Reset(swallows));
            }

            // Discard replies to a disconnected client, so that the server can finish.
            gone = gone || !self.write(&mut client, &piece, Way::Replies).await;
        }

        self.stay_if_lost().await;
        Err(End::Closed)
    }

    /// When a value may be forwarded, given the active delays.
    fn due(&self, way: Way, request: Option<&Request>) -> Instant {
        let mut due = Instant::now();
        let is_delay = |fault| matches!(fault, Fault::Delay { .. });
        for rule in self.shared.book.due(way, self.sight(), request, is_delay) {
            if let Fault::Delay { by, jitter, .. } = rule.fault {
                due += by + jitter.mul_f64(fastrand::f64());
            }
            rule.note_fired();
        }
        due
    }

    /// Waits until no rule holds the value back. Returns `false` if it is discarded.
    async fn may_pass(&self, way: Way, request: Option<&Request>) -> bool {
        let book = &self.shared.book;
        while !self.lost.load(Ordering::Relaxed) {
            let holds = book.due(way, self.sight(), request, |fault| matches!(fault, Fault::Hold { .. }));
            if holds.is_empty() {
                break;
            }
            for rule in holds {
                rule.note_fired();
                rule.ended().await;
            }
        }

        if !self.lost.load(Ordering::Relaxed) {
            let holes = book.due(way, self.sight(), request, |fault| matches!(fault, Fault::BlackHole));
            for rule in holes {
                self.lost.store(true, Ordering::Relaxed);
                rule.note_fired();
            }
        }
        !self.lost.load(Ordering::Relaxed)
    }

    /// Keeps a black-holed connection open, so that neither side sees the other disconnect.
    async fn stay_if_lost(&self) {
        if self.lost.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
    }

    /// Writes a value, slowly if a drip rule matches. Returns `false` if the peer disconnected.
    async fn write(&self, to: &mut WriteHalf<'_>, piece: &Piece, way: Way) -> bool {
        let request = piece.request.as_deref();
        let is_drip = |fault| matches!(fault, Fault::Drip { .. });
        let drips = self.shared.book.due(way, self.sight(), request, is_drip);
        note_fired(&drips);

        if let Some(Fault::Drip { bytes, pause, .. }) = drips.first().map(|rule| rule.fault) {
            for chunk in piece.bytes.chunks(bytes) {
                if to.write_all(chunk).await.is_err() {
                    return false;
                }
                sleep(pause).await;
            }
            return true;
        }
        to.write_all(&piece.bytes).await.is_ok()
    }

    /// Takes the next whole value out of the buffer, or all of it once the stream is opaque.
    fn cut(&self, buffer: &mut Vec<u8>, measure: fn(&[u8]) -> Result<Option<usize>, Malformed>) -> Option<Vec<u8>> {
        if buffer.is_empty() {
            return None;
        }

        let length = if self.opaque.load(Ordering::Relaxed) {
            Ok(Some(buffer.len()))
        } else {
            measure(buffer)
        };
        let length = length.unwrap_or_else(|Malformed| {
            self.opaque.store(true, Ordering::Relaxed);
            Some(buffer.len())
        })?;
        Some(buffer.drain(..length).collect())
    }
}

/// Reads the available bytes. Returns `false` at the end of the stream or on an error.
async fn read_more(from: &mut ReadHalf<'_>, buffer: &mut Vec<u8>) -> bool {
    buffer.reserve(16 * 1024);
    from.read_buf(buffer).await.is_ok_and(|count| count > 0)
}
