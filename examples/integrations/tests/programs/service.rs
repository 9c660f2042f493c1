//! Runs three replicas of the example `service` through a deployment, a crash and an outage. Also tests its shutdown.
//!
//! The example has a payment handler, a leader that cleans batches, and a job that writes a report. The job's *mark* on
//! the server is the due time of its last completed run.

use std::io::Write;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use jiff::Timestamp;
use lockkeeper::Keeper;
use lockkeeper_testkit::{Process, RedisServer, Relay, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::log::Log;
use crate::on_each_store;

/// The time between two runs of the example's job.
const GAP: Duration = Duration::from_secs(10);
/// The lease that a `Deployment` gives to all of the example's locks.
const LEASE: Duration = Duration::from_secs(3);
/// A report has eight pages, which take 200 ms each.
const REPORT_PAGES: usize = 8;
const REPORT_TIME: Duration = Duration::from_millis(1600);

const TIMEOUT: Duration = Duration::from_secs(30);

fn service(url: &str, log: &Log) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_service"));
    command.env("LOCKKEEPER_URL", url).env("LISTEN", "127.0.0.1:0");
    command.env_remove("LEASE").stderr(log.writer());
    command
}

struct Replica {
    process: Process,
    address: SocketAddr,
}

impl Replica {
    async fn start(command: Command) -> Self {
        let mut process = Process::from_command(command).unwrap();

        // The example's first line is a hint: `curl -i -X POST http://ADDRESS/orders/1/pay`.
        let hint = process.next_line(TIMEOUT).await.unwrap();
        let address = hint.split('/').nth(2).unwrap().parse().unwrap();
        Self { process, address }
    }

    async fn pay(&self, order: u32) -> TcpStream {
        self.send("POST", &format!("/orders/{order}/pay")).await
    }

    /// Sends a request, and returns the connection without reading the response.
    async fn send(&self, method: &str, path: &str) -> TcpStream {
        let mut client = TcpStream::connect(self.address).await.unwrap();
        let request = format!("{method} {path} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        client
    }

    /// Sends SIGTERM, and asserts a clean exit that waits for little more than a running report.
    async fn stop(&mut self) {
        let began = Instant::now();
        self.process.terminate();
        assert!(self.process.wait(TIMEOUT).await.unwrap().success());
        let took = began.elapsed();
        assert_in_time!(took < REPORT_TIME + Duration::from_secs(1), "{took:?}");
    }
}

async fn status_of(client: &mut TcpStream) -> u16 {
    let mut response = String::new();
    let read = tokio::time::timeout(TIMEOUT, client.read_to_string(&mut response));
    read.await.unwrap().unwrap();
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Replicas that share one log, and reach the store through a relay. The observer connects directly.
struct Deployment {
    url: String,
    relay: Relay,
    observer: Keeper,
    log: Log,
}

impl Deployment {
    fn on(url: &str, server: SocketAddr) -> Self {
        let relay = Relay::start(server);
        Self {
            url: url.replace(&server.to_string(), &relay.address().to_string()),
            relay,
            observer: Keeper::connect_lazy(url).unwrap(),
            log: Log::new(),
        }
    }

    async fn start(&self) -> Replica {
        let mut command = service(&self.url, &self.log);
        command.env("LEASE", format!("{LEASE:?}"));
        Replica::start(command).await
    }

    /// Starts a payment, whose client stays until the returned connection is dropped.
    ///
    /// The example's short wait may not suffice for opening a session, so this retries.
    async fn begin_payment(&self, replica: &Replica, order: u32) -> TcpStream {
        let has_begun = async || self.log.read().contains(&format!("charging for order {order}"));
        wait_until("a payment", TIMEOUT, async || {
            let mut client = replica.pay(order).await;
            tokio::select! {
                biased;
                () = wait_until("its start", TIMEOUT, has_begun) => Ok(client),
                status = status_of(&mut client) => Err(status),
            }
        })
        .await
    }

    /// Waits until a replica has begun the report of `due`, and returns its index.
    async fn wait_for_reporter(&self, replicas: &[Replica], due: SystemTime) -> usize {
        let line = |replica: &Replica| {
            format!(
                "process {} writes page 1 of the report {}",
                replica.process.pid(),
                Timestamp::try_from(due).unwrap()
            )
        };

        wait_until(&format!("a run on {}", self.url), TIMEOUT, async || {
            let log = self.log.read();
            replicas
                .iter()
                .position(|replica| log.contains(&line(replica)))
                .ok_or(log)
        })
        .await
    }

    /// Waits for the mark after `last`, notes it in the log, and asserts that no due time was skipped.
    async fn wait_for_next_mark(&self, last: Option<SystemTime>) -> SystemTime {
        let read = async || match self.observer.inspect("lock:report").await.map(|found| found.mark) {
            Ok(Some(mark)) if Some(mark) > last => Ok(mark),
            other => Err(other),
        };
        let mark = wait_until(&format!("a mark on {}", self.url), TIMEOUT, read).await;

        let line = format!("marked {}\n", Timestamp::try_from(mark).unwrap());
        self.log.writer().write_all(line.as_bytes()).unwrap();

        assert_in_time!(
            last.is_none_or(|last| mark == last + GAP),
            "a time was missed on {}:\n{}",
            self.url,
            self.log.read()
        );
        mark
    }

    /// Each fault strikes during a run of the job.
    async fn assert_survives_faults(self) {
        let mut replicas = [self.start().await, self.start().await, self.start().await];
        let mut mark = self.wait_for_next_mark(None).await;

        // A rolling deployment begins with the replica that is writing a report. Each page is written once.
        let reporter = self.wait_for_reporter(&replicas, mark + GAP).await;
        replicas.swap(reporter, 0);
        for replica in &mut replicas {
            replica.stop().await;
            *replica = self.start().await;
        }

        mark = self.wait_for_next_mark(Some(mark)).await;
        let page_of_report = format!("of the report {}", Timestamp::try_from(mark).unwrap());
        let pages = self.log.read().matches(&page_of_report).count();
        assert_in_time!(
            pages == REPORT_PAGES,
            "a deployment has cut a run short:\n{}",
            self.log.read()
        );

        // The writer of the next report crashes. The report is still completed.
        let reporter = self.wait_for_reporter(&replicas, mark + GAP).await;
        replicas[reporter].process.kill().unwrap();
        replicas[reporter] = self.start().await;
        mark = self.wait_for_next_mark(Some(mark)).await;

        // An outage cuts all replicas off from the store for a whole lease, so a payment fails.
        self.wait_for_reporter(&replicas, mark + GAP).await;
        self.relay.hold();
        let mut cut_off = replicas[0].pay(1).await;
        tokio::time::sleep(LEASE).await;
        assert_eq!(status_of(&mut cut_off).await, 503);

        // After the outage, the report is completed and a leader cleans again.
        self.relay.release();
        let outage_end = self.log.read().len();
        self.wait_for_next_mark(Some(mark)).await;
        wait_until("the leader", TIMEOUT, async || {
            self.log.read()[outage_end..].contains("cleaned")
        })
        .await;

        self.assert_pays_and_stops(replicas).await;
        assert_log_is_in_order(&self.log.read());
    }

    /// Stops the replicas one by one, each after or during a payment.
    async fn assert_pays_and_stops(&self, [mut first, mut second, mut third]: [Replica; 3]) {
        // The test holds the order's lock, so the payment is a conflict.
        let _busy = self.observer.mutex("lock:order:2").lock().await.unwrap();
        wait_until("status 409", TIMEOUT, async || {
            status_of(&mut first.pay(2).await).await == 409
        })
        .await;
        first.stop().await;

        // A client that stays through the shutdown gets its response.
        let mut staying = self.begin_payment(&second, 3).await;
        second.stop().await;
        assert_in_time!(status_of(&mut staying).await == 200, "{}", self.log.read());

        // The payment of a client that has disconnected is finished too.
        drop(self.begin_payment(&third, 4).await);
        third.stop().await;
        assert_in_time!(self.log.read().contains("paid for order 4"), "{}", self.log.read());
    }
}

/// Asserts that the log shows one worker at a time, and no report after its mark.
fn assert_log_is_in_order(log: &str) {
    // If two workers overlapped, a line with the older token would follow one with the newer.
    for work in ["a batch", "the report"] {
        let lines = log.lines().filter(|line| line.contains(work));
        let tokens: Vec<u64> = lines
            .filter_map(|line| line.split_once("with token ")?.1.parse().ok())
            .collect();
        assert!(tokens.is_sorted(), "two holders for {work}:\n{log}");
        assert!(tokens.first() < tokens.last(), "no takeover for {work}:\n{log}");
    }

    // `wait_for_next_mark` has written the lines `marked DUE`.
    for (position, prefix) in log.match_indices("marked ") {
        let (due, later) = log[position + prefix.len()..].split_once('\n').unwrap();

        // The outage can delay a mark until its writer has lost the lock, and has warned that the job may run again.
        // The mark may then arrive just after the next holder has looked for it.
        let is_unconfirmed = |line: &str| line.contains("may run again") && line.contains(due);
        if log[..position].lines().any(is_unconfirmed) {
            let runs = log.matches(&format!("page 1 of the report {due}")).count();
            assert!(runs <= 2, "{due} ran {runs} times:\n{log}");
            continue;
        }

        assert!(
            !later.contains(&format!("the report {due}")),
            "{due} ran after its mark:\n{log}"
        );
    }
}

#[test(timed)]
async fn three_replicas_survive_a_deployment_a_crash_and_an_outage_on_each_store() {
    on_each_store(async |url, server| Deployment::on(&url, server).assert_survives_faults().await).await;
}

#[test(wire)]
async fn the_service_has_the_default_lease() {
    let redis = RedisServer::start();
    let observer = Keeper::connect_lazy(&redis.url()).unwrap();

    let _replica = Replica::start(service(&redis.url(), &Log::new())).await;

    wait_until("a leader with a lease of 30 seconds", TIMEOUT, async || {
        let found = observer.inspect("lock:janitor").await.unwrap();
        found.holders.first().and_then(|leader| leader.time_left) > Some(Duration::from_secs(20))
    })
    .await;
}

#[test(wire)]
async fn the_startup_probe_fails_on_an_unreachable_or_read_only_server() {
    let read_only = RedisServer::builder().config("replicaof", "127.0.0.1 1").start();
    let probe = async |url: &str| {
        let replica = Replica::start(service(url, &Log::new())).await;
        status_of(&mut replica.send("GET", "/started").await).await
    };

    let statuses = tokio::join!(probe("redis://127.0.0.1:1"), async { probe(&read_only.url()).await });

    assert_eq!(statuses, (503, 503));
}

#[test(wire)]
async fn the_startup_probe_waits_for_that_of_another_replica() {
    let redis = RedisServer::start();
    let other = Keeper::connect_lazy(&redis.url()).unwrap();
    let other_probe = other.mutex("lock:started").lock().await.unwrap();
    let replica = Replica::start(service(&redis.url(), &Log::new())).await;

    let mut probe = replica.send("GET", "/started").await;
    wait_until("a waiter", TIMEOUT, async || {
        !other.inspect("lock:started").await.unwrap().waiting.is_empty()
    })
    .await;
    other_probe.unlock().await.unwrap();

    let status = status_of(&mut probe).await;
    assert_in_time!(status == 200, "{status}");
}

#[test(wire)]
async fn the_service_does_not_start_without_a_server() {
    let log = Log::new();
    let mut command = service("", &log);
    command.env_remove("LOCKKEEPER_URL");

    let ended = Process::from_command(command).unwrap().wait(TIMEOUT).await.unwrap();

    assert!(!ended.success());
    assert!(log.read().contains("set LOCKKEEPER_URL"), "{}", log.read());
}

/// Starts a replica with a client that never finishes its request.
async fn with_stalled_client(deployment: &Deployment) -> (Replica, TcpStream) {
    let replica = deployment.start().await;
    let mut stalled = TcpStream::connect(replica.address).await.unwrap();
    stalled
        .write_all(b"POST /orders/1/pay HTTP/1.1\r\nHost:")
        .await
        .unwrap();

    // The server accepts in order, so it has the stalled connection once it has served this one.
    status_of(&mut replica.pay(2).await).await;
    (replica, stalled)
}

#[test(timed)]
async fn a_stalled_client_neither_prevents_the_shutdown_nor_lets_a_report_start() {
    let server = RedisServer::start();
    let deployment = Deployment::on(&server.url(), server.address());
    let (mut replica, _stalled) = with_stalled_client(&deployment).await;

    // The next report comes due while the service waits for that client.
    let lead_time = Duration::from_secs(3);
    let due = wait_until("the time before a report", TIMEOUT, async || {
        let due = deployment.observer.job("lock:report").once_per(GAP).next_due().unwrap();
        let left = due.duration_since(SystemTime::now()).unwrap_or_default();
        (left < lead_time && left > lead_time / 2).then_some(due).ok_or(left)
    })
    .await;
    replica.process.terminate();

    assert!(replica.process.wait(TIMEOUT).await.unwrap().success());
    assert_in_time!(
        !deployment
            .log
            .read()
            .contains(&format!("report {}", Timestamp::try_from(due).unwrap())),
        "a report has started"
    );
    assert!(!deployment.observer.inspect("lock:janitor").await.unwrap().is_held());
}

#[test(timed)]
async fn another_ctrl_c_ends_the_shutdown() {
    let server = RedisServer::start();
    let deployment = Deployment::on(&server.url(), server.address());
    let (mut replica, _stalled) = with_stalled_client(&deployment).await;

    // The stalled client delays the shutdown that the first Ctrl-C begins. A later one exits with 130.
    let ctrl_c = format!("kill -INT {}", replica.process.pid());
    wait_until("the exit", TIMEOUT, async || {
        Command::new("sh").args(["-c", &ctrl_c]).status().unwrap();
        !replica.process.is_running()
    })
    .await;

    let ended = replica.process.wait(TIMEOUT).await.unwrap();
    assert_in_time!(ended.code() == Some(130), "{ended}");
}
