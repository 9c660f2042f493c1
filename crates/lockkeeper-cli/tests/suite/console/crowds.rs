//! Clients that try to exhaust the console's connections, bandwidth and log.

use super::fixture::{Console, JAVA, TIMEOUT, execute};
use super::unlock::{records, send_unlock, unlock_request};
use lockkeeper_testkit::{RedisServer, wait_until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Requests more data than the socket buffers hold, and never reads it.
fn never_reads(authority: &str) -> TcpStream {
    let request = format!("GET /assets/console.js HTTP/1.1\r\nhost: {authority}\r\n\r\n");
    let mut stream = TcpStream::connect(authority).expect("the console listens");
    stream
        .set_write_timeout(Some(Duration::from_millis(100)))
        .expect("a timeout");

    // The write may time out, because the console stops reading requests.
    let _ = stream.write_all(request.repeat(1_000).as_bytes());
    stream
}

fn is_answered(authority: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect(authority) else {
        return false;
    };
    stream
        .set_read_timeout(Some(Duration::from_secs(2)))
        .expect("a timeout");

    let request = format!("GET /api/locks HTTP/1.1\r\nhost: {authority}\r\nconnection: close\r\n\r\n");
    let mut response = String::new();
    stream.write_all(request.as_bytes()).is_ok()
        && stream.read_to_string(&mut response).is_ok()
        && response.starts_with("HTTP/1.1 200 ")
}

#[test(long, multi_thread)]
async fn clients_that_never_read_shut_nobody_out() {
    let server = RedisServer::start();
    let console = Console::start(&server, &[]).await;
    assert!(is_answered(console.authority()));

    // The console accepts at most 128 connections.
    let _crowd: Vec<_> = (0..140).map(|_| never_reads(console.authority())).collect();
    wait_until("an answer", TIMEOUT, async || is_answered(console.authority())).await;
}

/// Another site can request the page any number of times, for example through links or images.
#[test(long, multi_thread)]
async fn requests_of_other_sites_do_not_end_an_open_page() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "job", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let page = console.open();

    for _ in 0..300 {
        console.request("GET", "/", &[("sec-fetch-site", "cross-site")], None);
    }

    let response = send_unlock(&console, &page, &unlock_request(&console, "job").await);
    assert_eq!(response.status, 200, "{response:?}");
}

#[test(long, multi_thread)]
async fn wrong_tokens_do_not_fill_the_log() {
    const TRIES: u64 = 40;
    let server = RedisServer::start();
    execute(&server, &["HSET", "job", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let page = console.open();

    let good = unlock_request(&console, "job").await;
    let mut wrong = good.clone();
    wrong["token"] = "0".repeat(32).into();
    wrong["reason"] = "x".repeat(5_000).into();

    std::thread::scope(|scope| {
        for _ in 0..TRIES {
            scope.spawn(|| assert!([403, 429].contains(&send_unlock(&console, &page, &wrong).status)));
        }
    });

    let printed = console.errors();
    // The console logs one wrong token a minute, and only counts the others.
    assert_eq!(printed.lines().count(), 1, "{printed}");
    assert!(
        printed.contains("The token is wrong") || printed.contains("Too many attempts"),
        "{printed}"
    );

    // Each line counts the attempts that were not logged before it. Some may overtake the first line.
    assert_eq!(send_unlock(&console, &page, &good).status, 200);

    let records = records(&console);
    assert_eq!(records.len(), 2);
    assert_eq!(records[1]["outcome"], "freed");
    let counts = records.iter().filter_map(|record| record["wrong_tokens"].as_u64());
    assert_eq!(counts.sum::<u64>(), TRIES - 1);
}

/// Without truncation, any client that can write a key could make each page load megabytes per second.
#[test(long, multi_thread)]
async fn huge_strings_are_truncated_before_they_are_sent() {
    let server = RedisServer::start();

    // Two mutexes with huge owner ids, and an election with a huge candidate, in their stored formats.
    let long = "x".repeat(300_000);
    for (name, owner) in [("one", &format!("{JAVA}{long}")), ("two", &format!("{JAVA}:{long}"))] {
        execute(&server, &["HSET", name, owner, "1"]).await;
    }
    let grant = format!("{JAVA}:token");
    execute(
        &server,
        &["HSET", "leader", "mode", "election", &grant, "1 1 1", JAVA, &long],
    )
    .await;

    let console = Console::start(&server, &[]).await;
    let response = console.get("/api/locks");

    assert_eq!(response.status, 200);
    assert!(response.body.len() < 10_000, "{} bytes", response.body.len());
}
