//! Clients that try to exhaust the service's connections.

use crate::fixture::{SOON, ask, start};
use flash_sale::service::Service;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

async fn is_answered(service: &Service) -> bool {
    let client = flash_sale::load::Client::new();
    let answer = client.send("GET", service.address(), "/health/live", None, None);
    let answer = tokio::time::timeout(Duration::from_secs(2), answer);
    matches!(answer.await, Ok(Ok(answer)) if answer.status() == 204)
}

#[test(long, multi_thread)]
async fn clients_that_never_read_shut_nobody_out() {
    let service = start(|arguments| arguments.max_connections = 16).await;
    let at = service.address();
    assert_eq!(ask(at, "GET", "/health/live", None).await.status, 204);

    // More clients than the service has connections send many requests each, and read no response.
    let mut crowd = Vec::new();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(at).await.expect("the service listens");
        let requests = format!("GET /assets/sale.js HTTP/1.1\r\nhost: {at}\r\n\r\n").repeat(1_000);
        // The unread responses fill all buffers, so the service stops reading and this write may never finish.
        let _ = tokio::time::timeout(Duration::from_millis(100), stream.write_all(requests.as_bytes())).await;
        crowd.push(stream);
    }

    // The service closes a connection whose response makes no progress for ten seconds, which makes room.
    lockkeeper_testkit::wait_until("an answer for somebody else", SOON, async || {
        is_answered(&service).await
    })
    .await;

    drop(crowd);
    service.stop().await;
}

/// A dropped connection attempt is repeated only after a second, which would count as the strategy's response time.
#[test(long)]
async fn a_burst_of_clients_fits_into_the_backlog() {
    let service = start(|arguments| arguments.max_connections = 1).await;

    let mut crowd = Vec::new();
    let connecting = async {
        for _ in 0..500 {
            crowd.push(
                TcpStream::connect(service.address())
                    .await
                    .expect("the service listens"),
            );
        }
    };
    tokio::time::timeout(SOON, connecting).await.expect("all are connected");

    drop(crowd);
    service.stop().await;
}
