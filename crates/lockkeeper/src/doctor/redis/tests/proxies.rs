//! Diagnoses through proxies and load balancers.

use std::time::Duration;

use lockkeeper_testkit::{Matcher, Proxy, RedisServer};

use super::*;

/// Starts a proxy that rewrites replies. `changing` creates the rewriting function for each connection.
async fn rewriting_proxy<C>(
    server: &RedisServer,
    changing: impl Fn() -> C + Send + 'static,
) -> (String, tokio::task::JoinHandle<()>)
where
    C: FnMut(&mut [u8]) + Send + 'static,
{
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let address = server.address();

    let task = tokio::spawn(async move {
        for _ in 0..100 {
            let (near, _) = listener.accept().await.unwrap();
            let far = tokio::net::TcpStream::connect(address).await.unwrap();
            let (mut near_in, mut near_out) = near.into_split();
            let (mut far_in, mut far_out) = far.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut near_in, &mut far_out).await.ok() });

            let mut change = changing();
            tokio::spawn(async move {
                let mut buffer = vec![0; 65_536];
                while let Ok(length @ 1..) = far_in.read(&mut buffer).await {
                    change(&mut buffer[..length]);
                    if near_out.write_all(&buffer[..length]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });

    (url, task)
}

/// Starts a proxy that adds an hour to the replies to `TIME`.
async fn clock_shifting_proxy(server: &RedisServer) -> (String, tokio::task::JoinHandle<()>) {
    // An array of two, of which the first has ten digits: no other reply begins like this.
    const TIME: &[u8] = b"*2\r\n$10\r\n";

    let changing = move || {
        move |reply: &mut [u8]| {
            let mut at = 0;
            while let Some(found) = reply[at..].windows(TIME.len()).position(|part| part == TIME) {
                at += found + TIME.len();
                if reply.len() >= at + 10 {
                    let digits = std::str::from_utf8(&reply[at..at + 10]).unwrap();
                    let later = digits.parse::<u64>().unwrap() + 3600;
                    reply[at..at + 10].copy_from_slice(later.to_string().as_bytes());
                }
            }
        }
    };

    rewriting_proxy(server, changing).await
}

/// Redis Cloud reports its policy, but not its limit.
#[test(wire)]
async fn a_memory_limit_that_is_not_reported_is_assumed() {
    const FIELD: &[u8] = b"\nmaxmemory:";
    let server = RedisServer::builder()
        .config("maxmemory-policy", "volatile-lru")
        .start();
    let hide_limit = |reply: &mut [u8]| {
        if let Some(at) = reply.windows(FIELD.len()).position(|part| part == FIELD) {
            reply[at + 1] = b'_';
        }
    };
    let (url, proxy) = rewriting_proxy(&server, move || hide_limit).await;

    let report = diagnosis(&url).await;

    assert_eq!(severity(&report, "eviction"), Some(Severity::Serious), "{report:?}");
    proxy.abort();
}

#[test(wire)]
async fn a_clock_that_is_off_is_seen() {
    let server = RedisServer::start();
    let report = diagnosis(&server.url()).await;
    assert_eq!(severity(&report, "clock-offset"), None, "{report:?}");

    let (url, proxy) = clock_shifting_proxy(&server).await;
    let report = diagnosis(&url).await;
    proxy.abort();
    assert_eq!(severity(&report, "clock-offset"), Some(Severity::Warning), "{report:?}");
}

/// A load balancer sends each connection to another server.
#[test(wire)]
async fn several_servers_behind_one_address_are_found() {
    let servers = [RedisServer::start(), RedisServer::start()];
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let addresses = [servers[0].address(), servers[1].address()];
    let balancer = tokio::spawn(async move {
        for address in addresses.into_iter().cycle().take(100) {
            let (mut near, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut far = tokio::net::TcpStream::connect(address).await.unwrap();
                drop(tokio::io::copy_bidirectional(&mut near, &mut far).await);
            });
        }
    });

    let report = diagnosis(&url).await;
    balancer.abort();
    assert_eq!(
        severity(&report, "several-servers"),
        Some(Severity::Serious),
        "{report:?}"
    );
}

/// The diagnosis fails with the right error, within its timeout.
#[test(long)]
async fn a_server_that_falls_silent_is_unreachable() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    // The second `TIME` on this connection gets no reply, so the silence begins in the middle of the diagnosis.
    let silent = proxy.on(Matcher::command("TIME").on_connection(1)).nth(2).black_hole();

    let began = std::time::Instant::now();
    let result = crate::Keeper::builder().diagnose(&proxy.url(), None).await;
    assert!(result.as_ref().is_err_and(Error::is_unreachable), "{result:?}");
    // The bound is generous: three times the default timeout.
    assert_in_time!(began.elapsed() < Duration::from_secs(6));
    drop(silent);
}
