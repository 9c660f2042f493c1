//! `run --at-least`: a job runs once in each period.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use lockkeeper_testkit::{Proxy, RedisCluster, RedisServer};
use nix::sys::signal::Signal;
use redis::cmd;

use super::stage::{Background, assert_busy, assert_ran, code, run, show, try_run, until};

#[test(wire = ["redisson", "plain"])]
fn a_job_runs_once_per_period_and_exits_before_the_cooldown_ends(layout: &str) {
    let server = RedisServer::start();
    let words = ["run", "--layout", layout, "--at-least", "1h", "job", "--", "true"];
    assert_ran(&run(&server, &words));
    let found = show(&server, "job");
    assert_eq!((&found["kind"], &found["state"]), (&"mutex".into(), &"cooldown".into()));
    assert!(found["holders"].as_array().unwrap().is_empty());
    assert!(found["cooldown_ms"].as_u64().is_some_and(|left| left <= 3_600_000));
    // Without `--wait`, a run during the cooldown exits at once.
    let text = assert_busy(&run(&server, &words));
    assert!(text.contains("in this period"), "{text}");
    let text = assert_busy(&try_run(&server, &["--layout", layout], &["job"]));
    assert!(text.contains("its period"), "{text}");
    assert_ran(&run(&server, &["unlock", "--force", "job"]));
    assert_eq!(show(&server, "job")["state"], "free");
}

#[test(wire = ["redisson", "plain"])]
fn a_job_with_a_wait_runs_in_the_next_period(layout: &str) {
    let server = RedisServer::start();
    let words = [
        "run",
        "--layout",
        layout,
        "--wait=1m",
        "--at-least=1s",
        "job",
        "--",
        "true",
    ];
    let before = Instant::now();
    assert_ran(&run(&server, &words));
    assert_ran(&run(&server, &words));
    assert!(before.elapsed() >= Duration::from_secs(1), "two holders in one period");
}

#[test(wire)]
fn a_job_that_cannot_start_leaves_the_period_to_others() {
    let server = RedisServer::start();
    let words = ["run", "--at-least", "1h", "job", "--", "no-such-command-anywhere"];
    let output = run(&server, &words);
    assert_eq!(code(&output), 127, "{output:?}");
    assert_eq!(show(&server, "job")["state"], "free");
}

#[test(wire)]
async fn a_killed_job_keeps_its_period() {
    let server = RedisServer::start();
    let options = ["--at-least", "1h", "--fixed", "--lease", "1m"];
    let before = Instant::now();
    let job = Background::start(&server, &options, "job").started();
    job.signal(Signal::SIGKILL);
    job.ended();
    let left = Duration::from_millis(server.query(cmd("PTTL").arg("job")).await);
    let used = Duration::from_secs(3_600).saturating_sub(left);
    assert!(before.elapsed() >= used, "only {left:?} are left");
    assert_busy(&try_run(&server, &options, &["job"]));
    let () = server.query(cmd("PEXPIRE").arg("job").arg(0)).await;
    assert_ran(&try_run(&server, &options, &["job"]));
}

/// Cron would mail any output. The library's simulation checks the limits of the retries.
#[test(wire)]
fn a_job_outlasts_a_short_outage_in_silence() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    server.kill();
    let job = Background::start(&server, &["--url", &proxy.url(), "--at-least", "1h"], "job");
    until("a failed attempt", || {
        proxy.connections() > 0 && proxy.open_connections() == 0
    });
    server.restart_empty();
    job.finish_command();
    let (status, printed) = job.started().ended();
    assert_eq!((status.code(), &*printed), (Some(0), ""));
    assert_eq!(show(&server, "job")["state"], "cooldown");
}

/// How long the outages last that cost a job its period when only the connecting was retried.
const OUTAGE: Duration = Duration::from_secs(4);

/// Starts the same job on several machines, and checks that exactly one runs it while `outage` passes.
async fn assert_one_run(url: &str, machines: usize, outage: impl Future<Output = ()>) {
    let start = |_| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lockkeeper"));
        command.args(["run", "--url", url, "--at-least", "1h", "--quiet", "job", "--", "true"]);
        command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let machines = Vec::from_iter((0..machines).map(start));
    outage.await;
    let outputs = Vec::from_iter(machines.into_iter().map(|machine| machine.wait_with_output().unwrap()));
    let count = |wanted| outputs.iter().filter(|output| code(output) == wanted).count();
    assert!(count(0) <= 1, "two holders in one period: {outputs:?}");
    assert_eq!((count(0), count(75)), (1, outputs.len() - 1), "{outputs:?}");
    assert!(outputs.iter().all(|output| output.stderr.is_empty()), "{outputs:?}");
}

#[test(long)]
async fn one_machine_runs_the_job_after_a_master_was_frozen() {
    let cluster = RedisCluster::start(3, false).await;
    let master = cluster.master(cluster.first_master_of(cluster.slot("job").await));
    master.freeze();
    let outage = async {
        tokio::time::sleep(OUTAGE).await;
        master.thaw();
    };
    assert_one_run(&cluster.url(), 3, outage).await;
}

#[test(long)]
async fn one_machine_runs_the_job_after_writes_were_paused() {
    let server = RedisServer::start();
    let () = server.query(cmd("CLIENT").arg(("PAUSE", 4_000, "WRITE"))).await;
    assert_one_run(&server.url(), 3, async {}).await;
}

#[test(long)]
async fn one_machine_runs_the_job_after_replicas_were_missing() {
    let server = RedisServer::builder().config("min-replicas-to-write", "1").start();
    let outage = async {
        tokio::time::sleep(OUTAGE).await;
        let () = server
            .query(cmd("CONFIG").arg(("SET", "min-replicas-to-write", 0)))
            .await;
    };
    assert_one_run(&server.url(), 3, outage).await;
}

#[cfg(feature = "postgres")]
#[test(long, multi_thread)]
async fn one_machine_runs_the_job_with_fewer_connections_than_machines() {
    let server = lockkeeper_testkit::PostgresServer::start().await;
    server.sql("CREATE ROLE app LOGIN CONNECTION LIMIT 5").await;
    server.sql("GRANT CREATE ON DATABASE postgres TO app").await;
    assert_one_run(&server.url().replace("postgres@", "app@"), 8, async {}).await;
}
