//! The connections, against a server that gives every request the same reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::backend::kubernetes::config::KubernetesConfig;
use crate::backend::kubernetes::http::HttpTransport;
use crate::backend::kubernetes::transport::{ApiRequest, ApiTraffic, ApiTransport};

const TIMEOUT: Duration = Duration::from_mins(1);
const SMALL_BODY: usize = 2;

/// Starts a server that replies with this status and `Retry-After: 7`, but never to the path `/silent`. Returns a
/// transport to it, and its count of accepted connections.
async fn transport_to(status: u16, body_bytes: usize) -> (HttpTransport, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("kubernetes+http://{}/default", listener.local_addr().unwrap());
    let connections = Arc::new(AtomicUsize::new(0));
    let accepted = Arc::clone(&connections);

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            accepted.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(async move {
                let mut lines = BufReader::new(stream).lines();
                let head = format!("HTTP/1.1 {status} Any\r\nRetry-After: 7\r\nContent-Length: {body_bytes}\r\n\r\n");
                let reply = head + &" ".repeat(body_bytes);
                while let Ok(Some(line)) = lines.next_line().await {
                    if line.starts_with("GET /silent") {
                        std::future::pending::<()>().await;
                    } else if line.is_empty() {
                        drop(lines.get_mut().write_all(reply.as_bytes()).await);
                    }
                }
            });
        }
    });

    (
        HttpTransport::new(KubernetesConfig::from_url(&url).unwrap()),
        connections,
    )
}

fn get(path: &str) -> ApiRequest {
    ApiRequest::Get(path.to_owned())
}

/// Each row has a status, and the number of connections that three requests with this reply take.
#[test(model = [(200_u16, 1_usize), (409, 1), (403, 3), (429, 3), (503, 3)])]
async fn a_connection_is_kept_unless_its_server_refuses((status, expected): (u16, usize)) {
    let (transport, connections) = transport_to(status, SMALL_BODY).await;
    for _ in 0..3 {
        let reply = transport.send(get("/"), ApiTraffic::Other, TIMEOUT).await.unwrap();
        assert_eq!(reply.status, status);
        assert_eq!(reply.retry_after, Some(7));
    }
    assert_eq!(connections.load(Ordering::SeqCst), expected);
}

#[test]
async fn a_renewal_does_not_wait_behind_other_requests() {
    let (transport, connections) = transport_to(200, SMALL_BODY).await;
    let others = join_all((0..100).map(|_| transport.send(get("/silent"), ApiTraffic::Other, 2 * TIMEOUT)));
    tokio::select! {
        biased;
        _ = others => panic!("the server has replied"),
        renewal = transport.send(get("/"), ApiTraffic::Leader, TIMEOUT) => assert_eq!(renewal.unwrap().status, 200),
    }

    // At most 16 requests of one kind of traffic are in flight, and the renewal has a connection of its own.
    assert!(connections.load(Ordering::SeqCst) <= 16 + 1);
}

/// The limit is 1,024 KiB.
#[test(model = [(512_usize, true), (1_025, false)])]
async fn a_huge_reply_is_rejected((kibibytes, is_accepted): (usize, bool)) {
    let (transport, _) = transport_to(200, kibibytes << 10).await;
    let reply = transport.send(get("/"), ApiTraffic::Other, TIMEOUT).await;
    assert_eq!(reply.is_ok(), is_accepted);
}
