//! What the tests share: services in this process, real processes, and requests to them.

use flash_sale::arguments::{ServeArguments, StoreArguments};
use flash_sale::load::Client;
use flash_sale::sale::TICKET;
use flash_sale::service::{LISTENS, Service};
use flash_sale::stock::{Sale, Stock};
use lockkeeper_testkit::{Process, wait_until};
use serde_json::Value;
use sqlx::{Connection, Executor, SqliteConnection};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

/// A generous timeout for events that must happen.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// The built program.
const PROGRAM: &str = env!("CARGO_BIN_EXE_flash-sale");

/// A complete HTTP response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// The `Content-Type` header.
    pub(crate) content_type: String,
    pub(crate) retry_after: Option<String>,
    pub(crate) headers: hyper::HeaderMap,
    pub(crate) text: String,
}

impl Answer {
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    /// Asserts that the response is an error with this status, whose problem type is `/problems/{name}`.
    #[track_caller]
    pub(crate) fn assert_problem(&self, status: u16, name: &str) {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.content_type, "application/problem+json", "{self:?}");
        let body = self.json();
        assert_eq!(body["type"], format!("/problems/{name}"), "{self:?}");
        assert_eq!(body["status"], status);
        assert!(body["title"].is_string(), "{self:?}");
        assert!(body["detail"].is_string(), "{self:?}");
    }
}

/// Starts a service in this process. Unless `change` says otherwise, it has an embedded engine and its own SQLite file.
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
        content_type: header("content-type").unwrap_or_default(),
        retry_after: header("retry-after"),
        text: String::from_utf8(body.to_vec()).expect("text"),
        headers: parts.headers,
    }
}

/// Tries to buy a ticket. A strategy with a lock uses the name `lock:ticket:{strategy}`.
pub(crate) async fn buy(address: SocketAddr, strategy: &str) -> Answer {
    let path = format!("/api/v1/ticket/sell?strategy={strategy}");
    ask(address, "POST", &path, None).await
}

/// Puts tickets up for sale.
pub(crate) async fn restock(address: SocketAddr, left: u64) {
    let stock = serde_json::json!({ "left": left });
    let answer = ask(address, "PUT", "/api/v1/stock", Some(&stock)).await;
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// A sale by a buyer who has just read the stock.
pub(crate) async fn sale_of_current(stock: &Stock, token: i64) -> Sale<'static> {
    let seen = stock.read(TICKET).await.expect("an answer").expect("for sale");
    Sale {
        event: TICKET,
        buyer: "Ælfric",
        token,
        strategy: "mutex",
        resets: seen.resets,
    }
}

/// Orders a run: a load that the service sends to itself, with one sale, or *lap*, for each strategy of the order.
pub(crate) async fn start_run(address: SocketAddr, order: &Value) -> Answer {
    ask(address, "POST", "/api/v1/runs", Some(order)).await
}

/// The state and the figures of the latest run.
pub(crate) async fn current_run(address: SocketAddr) -> Value {
    ask(address, "GET", "/api/v1/runs/current", None).await.json()
}

/// Waits until the latest run has this state, and returns the run.
pub(crate) async fn wait_for_run_state(address: SocketAddr, state: &str) -> Value {
    wait_until(&format!("the run is {state}"), SOON, async || {
        let run = current_run(address).await;
        if run["state"] == state { Ok(run) } else { Err(run) }
    })
    .await
}

/// The built program.
pub(crate) fn program() -> Command {
    Command::new(PROGRAM)
}

/// Starts the built program on free ports, and waits until it serves.
pub(crate) async fn start_process(arguments: &[&str]) -> (Process, SocketAddr) {
    let mut command = program();
    command.args(arguments);
    serve(command).await
}

/// Like [`start_process`], for a command that runs the program.
pub(crate) async fn serve(mut command: Command) -> (Process, SocketAddr) {
    command.args(["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"]);
    let mut process = Process::from_command(command).expect("a process");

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

/// Opens a write transaction, which blocks all other writers until the connection is closed.
pub(crate) async fn block_writes(database: &str) -> SqliteConnection {
    let mut writer = SqliteConnection::connect(database).await.expect("the database");
    writer
        .execute("begin immediate")
        .await
        .expect("nobody else writes for long");
    writer
}
