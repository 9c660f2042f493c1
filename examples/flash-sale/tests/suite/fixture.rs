//! What the tests share: services in this process, real processes, and requests to them.

use flash_sale::arguments::{ServeArguments, StoreArguments};
use flash_sale::load::Client;
use flash_sale::service::{LISTENS, Service};
use lockkeeper_testkit::Process;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// A generous timeout for events that must happen.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// The built program.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_flash-sale");

/// A complete HTTP response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) kind: String,
    pub(crate) retry_after: Option<String>,
    pub(crate) headers: hyper::HeaderMap,
    pub(crate) text: String,
}

impl Answer {
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    /// Checks that it is a problem of this kind.
    #[track_caller]
    pub(crate) fn assert_problem(&self, status: u16, name: &str) {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.kind.as_str(), "application/problem+json", "{self:?}");
        let body = self.json();
        assert_eq!(body["type"], format!("/problems/{name}"), "{self:?}");
        assert_eq!(body["status"], status);
        assert!(body["title"].is_string(), "{self:?}");
        assert!(body["detail"].is_string(), "{self:?}");
    }
}

/// A service in this process, on an embedded engine and a SQLite file of its own.
pub(crate) async fn start(change: impl FnOnce(&mut ServeArguments)) -> Service {
    let mut arguments = ServeArguments::default();
    change(&mut arguments);
    Service::start(arguments).await.expect("a service")
}

/// Arguments that put the locks on a Redis server.
pub(crate) fn on_redis(url: &str) -> StoreArguments {
    StoreArguments {
        locks: Some(url.to_owned()),
        database: None,
    }
}

/// Sends a request and reads the answer.
pub(crate) async fn ask(address: SocketAddr, method: &str, path: &str, body: Option<&Value>) -> Answer {
    let answer = Client::new().send(method, address, path, None, body).await;
    let (parts, body) = answer.expect("an answer").into_parts();

    let header = |name: &str| {
        parts
            .headers
            .get(name)
            .map(|value| value.to_str().expect("text").to_owned())
    };
    Answer {
        status: parts.status.as_u16(),
        kind: header("content-type").unwrap_or_default(),
        retry_after: header("retry-after"),
        text: String::from_utf8(body.to_vec()).expect("text"),
        headers: parts.headers,
    }
}

/// Tries to buy a ticket.
pub(crate) async fn buy(address: SocketAddr, strategy: &str) -> Answer {
    ask(
        address,
        "POST",
        &format!("/api/v1/ticket/sell?strategy={strategy}"),
        None,
    )
    .await
}

/// Puts tickets up for sale.
pub(crate) async fn restock(address: SocketAddr, left: u64) {
    let answer = ask(
        address,
        "PUT",
        "/api/v1/stock",
        Some(&serde_json::json!({ "left": left })),
    )
    .await;
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// Starts the built program on free ports, and waits until it serves.
pub(crate) async fn start_process(arguments: &[&str]) -> (Process, SocketAddr) {
    let ports = ["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"];
    let arguments: Vec<&str> = ports.iter().chain(arguments).copied().collect();
    let mut process = Process::start(PROGRAM, &arguments).expect("a process");
    let line = process.line_starting_with(LISTENS, SOON).await.expect("it serves");
    let address = line.trim_start_matches("http://").trim_end_matches('/').parse();
    (process, address.expect("an address"))
}

/// Where a started program serves its metrics.
pub(crate) async fn metrics_of(process: &mut Process) -> SocketAddr {
    let line = process.line_starting_with("  metrics  http://", SOON).await;
    let address = line.expect("its metrics").trim_end_matches("/metrics").parse();
    address.expect("an address")
}
