//! A minimal HTTP client for the driver: one request per connection.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::real_time;

/// Sends a request and reads the response up to `Content-Length` or the end of the connection.
pub(super) async fn send(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: Option<&Value>,
    limit: Duration,
) -> (u16, Value) {
    let asking = async {
        let mut stream = TcpStream::connect(address).await.expect("the driver is there");
        stream
            .write_all(&request(address, method, path, body))
            .await
            .expect("the driver listens");
        let mut answer = Vec::new();
        let mut part = vec![0; 64 * 1024];
        loop {
            let count = stream.read(&mut part).await.expect("the driver answers");
            answer.extend_from_slice(&part[..count]);
            if let Some(parsed) = parse(&answer, count == 0) {
                return parsed;
            }
            assert!(count > 0, "half an answer to {path}");
        }
    };
    let answer = real_time::timeout(limit, asking).await;
    answer.unwrap_or_else(|elapsed| panic!("the driver, asked for {path}: {elapsed}"))
}

/// Ends a session and with it the browser, without a runtime.
pub(super) fn end_session(address: SocketAddr, session: &str) {
    if session.is_empty() {
        return;
    }
    if let Ok(mut stream) = std::net::TcpStream::connect(address) {
        // Best effort: the driver may not respond.
        let _ = stream.set_read_timeout(Some(Duration::from_secs(10)));
        let _ = stream.write_all(&request(address, "DELETE", &format!("/session/{session}"), None));
        let _ = stream.read(&mut [0; 1_024]);
    }
}

fn request(address: SocketAddr, method: &str, path: &str, body: Option<&Value>) -> Vec<u8> {
    let body = body.map(ToString::to_string).unwrap_or_default();
    let length = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\
         connection: close\r\n\r\n{body}"
    )
    .into_bytes()
}

/// Parses the status and JSON body. Returns `None` while the response is incomplete.
fn parse(answer: &[u8], is_all: bool) -> Option<(u16, Value)> {
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = String::from_utf8_lossy(&answer[..end]).to_lowercase();
    let body = &answer[end + 4..];
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
    let length = length.map(|length| length.trim().parse::<usize>().expect("a length"));
    if body.len() < length.unwrap_or(usize::MAX) && !(is_all && length.is_none()) {
        return None;
    }
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .expect("a status");
    Some((status, serde_json::from_slice(body).expect("JSON")))
}
