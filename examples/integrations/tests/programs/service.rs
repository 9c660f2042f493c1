//! Runs three replicas of the example `service` through a deployment, a crash and an outage.
//!
//! All replicas append to one log, so the order of its lines is the order of the events.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use humantime::format_rfc3339;
use lockkeeper::Keeper;
use lockkeeper_testkit::{Ensemble, PostgresServer, Process, RedisServer, Relay, Store, wait_until};
use tempfile::NamedTempFile;

/// The example's settings.
const GAP: Duration = Duration::from_secs(10);
const LEASE: Duration = Duration::from_secs(3);
const MARGIN: Duration = Duration::from_millis(800);

const TIMEOUT: Duration = Duration::from_secs(30);

struct Deployment {
    url: String,
    relay: Relay,
    observer: Keeper,
    log: NamedTempFile,
}

impl Deployment {
    fn on(url: &str, server: SocketAddr) -> Self {
        let relay = Relay::start(server);
        Self {
            url: url.replace(&server.to_string(), &relay.address().to_string()),
            relay,
            observer: Keeper::connect_lazy(url).unwrap(),
            log: NamedTempFile::new().unwrap(),
        }
    }

    fn log_writer(&self) -> File {
        File::options().append(true).open(&self.log).unwrap()
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn start(&self) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_service"));
        command.env("LOCKKEEPER_URL", &self.url).stderr(self.log_writer());
        Process::from_command(command).unwrap()
    }

    /// Waits until a replica has begun the report of `due`, and returns its index.
    async fn reporter(&self, replicas: &[Process], due: SystemTime) -> usize {
        let line = |replica: &Process| {
            format!(
                "process {} writes page 1 of the report {}",
                replica.pid(),
                format_rfc3339(due)
            )
        };
        wait_until(&format!("a run on {}", self.url), TIMEOUT, async || {
            let log = self.log();
            replicas
                .iter()
                .position(|replica| log.contains(&line(replica)))
                .ok_or(log)
        })
        .await
    }

    /// Waits for the mark after `last`, and notes it in the log.
    async fn next_mark(&self, last: Option<SystemTime>) -> SystemTime {
        let read = async || match self.observer.inspect("lock:report").await.map(|found| found.mark) {
            Ok(Some(mark)) if Some(mark) > last => Ok(mark),
            other => Err(other),
        };
        let mark = wait_until(&format!("a mark on {}", self.url), TIMEOUT, read).await;
        let line = format!("marked {}\n", format_rfc3339(mark));
        self.log_writer().write_all(line.as_bytes()).unwrap();
        assert_in_time!(
            last.is_none_or(|last| mark == last + GAP),
            "a time was missed on {}:\n{}",
            self.url,
            self.log()
        );
        mark
    }

    /// Each fault strikes during a run of the job.
    async fn survives_faults(self) {
        let mut replicas = [(); 3].map(|()| self.start());
        let mut mark = self.next_mark(None).await;

        // The reporter goes last, so only a replica that began after the scheduled time can finish the run.
        let reporter = self.reporter(&replicas, mark + GAP).await;
        replicas.swap(reporter, 2);
        for replica in &mut replicas {
            stop(replica).await;
            *replica = self.start();
        }
        mark = self.next_mark(Some(mark)).await;

        let reporter = self.reporter(&replicas, mark + GAP).await;
        replicas[reporter].kill().unwrap();
        replicas[reporter] = self.start();
        mark = self.next_mark(Some(mark)).await;

        self.reporter(&replicas, mark + GAP).await;
        self.relay.hold();
        tokio::time::sleep(LEASE).await;
        self.relay.release();
        let outage_end = self.log().len();
        self.next_mark(Some(mark)).await;
        wait_until("the leader and the mutex", TIMEOUT, async || {
            ["cleaned", "shipped"]
                .iter()
                .all(|work| self.log()[outage_end..].contains(work))
        })
        .await;

        for replica in &mut replicas {
            stop(replica).await;
        }
        check_order(&self.log());
    }
}

async fn stop(replica: &mut Process) {
    let began = Instant::now();
    replica.terminate();
    assert!(replica.wait(TIMEOUT).await.unwrap().success());
    assert_in_time!(
        began.elapsed() < MARGIN + Duration::from_secs(1),
        "{:?}",
        began.elapsed()
    );
}

/// If two workers overlapped, a line with the older token would follow one with the newer.
fn check_order(log: &str) {
    for work in ["a batch", "the report", "an order"] {
        let lines = log.lines().filter(|line| line.contains(work));
        let tokens = Vec::from_iter(lines.filter_map(|line| line.split_once("with token ")?.1.parse::<u64>().ok()));
        assert!(tokens.is_sorted(), "two holders for {work}:\n{log}");
        assert!(tokens.first() < tokens.last(), "no takeover for {work}:\n{log}");
    }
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

/// The replicas mostly wait for the next scheduled time, so all stores run side by side.
#[test(timed)]
async fn three_replicas_survive_a_deployment_a_crash_and_an_outage_on_each_store() {
    let redis = RedisServer::start();
    let postgres = PostgresServer::shared().await;
    let (etcd, zookeeper) = (
        Ensemble::shared(Store::Etcd).await,
        Ensemble::shared(Store::ZooKeeper).await,
    );
    tokio::join!(
        Deployment::on(&redis.url(), redis.address()).survives_faults(),
        Deployment::on(&postgres.fresh_url(), postgres.address()).survives_faults(),
        Deployment::on(&etcd.fresh_url(), etcd.address(0)).survives_faults(),
        Deployment::on(&zookeeper.fresh_url(), zookeeper.address(0)).survives_faults(),
    );
}
