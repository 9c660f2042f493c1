//! Tests the limits with clients that try to exhaust the server.

use super::{Limits, serve};
use axum::Router;
use axum::routing::get;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// A generous timeout for events that must happen.
const TIMEOUT: Duration = Duration::from_secs(30);

async fn start(limits: Limits) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let router = Router::new()
        .route("/", get("hello"))
        .route("/large", get(async || "x".repeat(64 * 1024 * 1024)));
    tokio::spawn(serve(None, listener, router, limits, CancellationToken::new()));
    address
}

/// Connects from the loopback address `from`.
async fn connect(from: &str, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .bind(format!("{from}:0").parse().expect("an address"))
        .expect("an address of this machine");
    socket.connect(to).await.expect("the server listens")
}

/// Sends a request and returns whether it got status 200.
async fn is_answered(stream: &mut TcpStream) -> bool {
    let sent = stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await;
    let mut answer = [0; 12];
    sent.is_ok() && stream.read_exact(&mut answer).await.is_ok() && answer == *b"HTTP/1.1 200"
}

#[tokio::test]
async fn a_client_that_reads_nothing_loses_its_connection() {
    let limits = Limits {
        connections: 1,
        connections_of_one_peer: 1,
        reading: TIMEOUT,
        writing: Duration::from_millis(200),
    };
    let server = start(limits).await;

    let mut idle = connect("127.0.0.1", server).await;
    idle.write_all(b"GET /large HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .expect("sent");

    let mut other = connect("127.0.0.1", server).await;
    assert_eq!(timeout(TIMEOUT, is_answered(&mut other)).await, Ok(true));
}

/// The write timeout applies to a stall, not to the whole response.
#[tokio::test]
async fn a_client_that_reads_slowly_gets_everything() {
    let limits = Limits {
        writing: Duration::from_secs(2),
        ..Limits::new(2)
    };
    let server = start(limits).await;

    let mut slow = connect("127.0.0.1", server).await;
    slow.write_all(b"GET /large HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
        .await
        .expect("sent");

    let started = Instant::now();
    let mut buffer = vec![0; 256 * 1024];
    let mut length = 0;
    loop {
        match slow.read(&mut buffer).await.expect("it goes on") {
            0 => break,
            read => length += read,
        }
        if started.elapsed() < Duration::from_secs(3) {
            sleep(Duration::from_millis(50)).await;
        }
    }

    assert!(length > 64 * 1024 * 1024, "{length}");
}

#[tokio::test]
async fn one_peer_cannot_take_all_connections() {
    let server = start(Limits::new(8)).await;
    let mut crowd = Vec::new();
    for _ in 0..4 {
        let mut stream = connect("127.0.0.1", server).await;
        assert!(is_answered(&mut stream).await);
        crowd.push(stream);
    }

    let mut one_more = connect("127.0.0.1", server).await;
    assert_eq!(
        timeout(TIMEOUT, is_answered(&mut one_more)).await,
        Ok(false),
        "it is closed"
    );

    let mut neighbour = connect("127.0.0.2", server).await;
    assert_eq!(timeout(TIMEOUT, is_answered(&mut neighbour)).await, Ok(true));

    // A connection that ends makes room.
    crowd.pop();
    let again = async {
        loop {
            if is_answered(&mut connect("127.0.0.1", server).await).await {
                break;
            }
        }
    };
    timeout(TIMEOUT, again).await.expect("there is room again");
}
