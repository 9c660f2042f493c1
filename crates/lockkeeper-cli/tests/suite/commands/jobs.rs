//! `run --at-least`: a job runs once in each period.

use std::time::{Duration, Instant};

use lockkeeper_testkit::{Proxy, RedisServer};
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

/// Cron would mail any output. The unit tests of the retries check their limits.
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
