//! Clients that take all they can get: places, time, and lines of the log.

use crate::freeing::{records, send, wish};
use crate::stage::{Console, JAVA, SOON, ask_server};
use lockkeeper_testkit::{RedisServer, wait_until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// More answers than any buffer holds, and nobody who reads them.
fn never_reads(authority: &str) -> TcpStream {
    let request = format!("GET /assets/console.js HTTP/1.1\r\nhost: {authority}\r\n\r\n");
    let mut stream = TcpStream::connect(authority).expect("the console listens");
    stream
        .set_write_timeout(Some(Duration::from_millis(100)))
        .expect("a limit");
    // The console stops reading before it has all of them.
    let _ = stream.write_all(request.repeat(1_000).as_bytes());
    stream
}

fn is_answered(authority: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect(authority) else {
        return false;
    };
    stream.set_read_timeout(Some(Duration::from_secs(2))).expect("a limit");
    let request = format!("GET /api/locks HTTP/1.1\r\nhost: {authority}\r\nconnection: close\r\n\r\n");
    let mut answer = String::new();
    stream.write_all(request.as_bytes()).is_ok()
        && stream.read_to_string(&mut answer).is_ok()
        && answer.starts_with("HTTP/1.1 200 ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_never_read_shut_nobody_out() {
    let server = RedisServer::start();
    let console = Console::start(&server, &[]).await;
    assert!(is_answered(console.authority()));
    let _crowd: Vec<_> = (0..140).map(|_| never_reads(console.authority())).collect();
    wait_until("an answer", SOON, async || is_answered(console.authority())).await;
}

/// A page of another site can ask for ours as often as it likes, as a link or a picture does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_other_sites_do_not_end_an_open_page() {
    let server = RedisServer::start();
    ask_server(&server, &["HSET", "job", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let page = console.open();
    for _ in 0..300 {
        console.ask("GET", "/", &[("sec-fetch-site", "cross-site")], None);
    }
    let answer = send(&console, &page, &wish(&console, "job").await, |_| {});
    assert_eq!(answer.status, 200, "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_tokens_do_not_fill_the_log() {
    const TRIES: u64 = 40;
    let server = RedisServer::start();
    ask_server(&server, &["HSET", "job", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let page = console.open();
    let good = wish(&console, "job").await;
    let mut wrong = good.clone();
    wrong["token"] = "0".repeat(32).into();
    wrong["reason"] = "x".repeat(5_000).into();
    std::thread::scope(|scope| {
        for _ in 0..TRIES {
            scope.spawn(|| assert!([403, 429].contains(&send(&console, &page, &wrong, |_| {}).status)));
        }
    });
    let told = console.errors();
    assert_eq!(told.lines().count(), 1, "{told}");
    assert!(
        told.contains("The token is wrong") || told.contains("Too many tries"),
        "{told}"
    );
    // The next line says how many there were.
    assert_eq!(send(&console, &page, &good, |_| {}).status, 200);
    let records = records(&console);
    assert_eq!((records.len(), &records[1]["outcome"]), (2, &"freed".into()));
    assert_eq!(records[1]["wrong_tokens"], TRIES - 1);
}

/// Anybody who can write a key could make every page load megabytes each second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_strings_are_truncated_before_they_are_sent() {
    let server = RedisServer::start();
    let long = "x".repeat(300_000);
    for (name, owner) in [("one", &format!("{JAVA}{long}")), ("two", &format!("{JAVA}:{long}"))] {
        ask_server(&server, &["HSET", name, owner, "1"]).await;
    }
    ask_server(
        &server,
        &["HSET", "leader", "mode", "election", "term", "1", JAVA, &long],
    )
    .await;
    let console = Console::start(&server, &[]).await;
    let answer = console.ask("GET", "/api/locks", &[], None);
    assert_eq!(answer.status, 200);
    assert!(answer.body.len() < 10_000, "{} bytes", answer.body.len());
}
