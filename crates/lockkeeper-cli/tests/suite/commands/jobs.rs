//! Tests `run --once-per` on Redis. `consensus/jobs.rs` tests it on every store, under the events that a deployment
//! causes.
//!
//! A successful run stores the job's *mark*, which is the scheduled time that has run. Later calls for that time skip
//! the command, and exit with 0.

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use lockkeeper_testkit::{Matcher, Proxy, RedisCluster, RedisFeature, RedisServer};
use nix::sys::signal::Signal;
use redis::cmd;

use super::fixture::{Background, assert_ran, code, lockkeeper, run, show, stderr, wait_for};
use crate::exit;

/// A period that no test is likely to cross.
const ONCE: &str = "--once-per=400d";

/// Calls the job "job" with a shell command.
fn call(server: &RedisServer, options: &[&str], script: &str) -> Output {
    run(
        server,
        &[&["run", ONCE, "--shell"], options, &["job", "--", script]].concat(),
    )
}

#[derive(Debug, PartialEq)]
struct Outcome {
    code: i32,
    /// The standard output, followed by the standard error.
    printed: String,
}

fn outcome(output: &Output) -> Outcome {
    let printed = [&output.stdout[..], &output.stderr].concat();
    Outcome {
        code: code(output),
        printed: String::from_utf8(printed).unwrap(),
    }
}

fn success(printed: &str) -> Outcome {
    Outcome {
        code: 0,
        printed: printed.to_owned(),
    }
}

#[test(wire = ["redisson", "plain"])]
fn a_job_is_retried_until_it_succeeds_and_then_skipped_in_silence(layout: &str) {
    let server = RedisServer::start();
    let call = |script| outcome(&call(&server, &["--layout", layout], script));

    // Three kinds of failure, none of which counts as a run.
    let failed = call("exit 3");
    assert_eq!(failed.code, 3);
    assert_eq!(failed.printed, "");
    assert_eq!(call("kill -9 $$").code, exit::BY_SIGKILL);
    let unknown = run(&server, &["run", ONCE, "job", "--", "no-such-command-anywhere"]);
    assert_eq!(code(&unknown), exit::NOT_FOUND, "{unknown:?}");

    // The first success runs the command, with the variables of its hold. The next call skips it.
    let variables = "test -n \"$LOCKKEEPER_TOKEN\" -a -n \"$LOCKKEEPER_OWNER\" && echo ran";
    assert_eq!(call(variables), success("ran\n"));
    assert_eq!(call("echo ran"), success(""));
}

#[test(wire)]
fn the_mark_is_shown_and_only_unlock_mark_clears_it() {
    let server = RedisServer::start();
    assert_ran(&call(&server, &[], "true"));

    let found = show(&server, "job");
    assert_eq!(found["kind"], "job");
    assert_eq!(found["state"], "free");
    let mark = found["mark"].as_str().unwrap();

    // Periods are counted from 1970 in UTC, so one of whole days begins at midnight.
    assert!(mark.ends_with("T00:00:00Z"), "{mark}");

    let unlock = |option| outcome(&run(&server, &["unlock", option, "job"]));
    assert_eq!(unlock("--force"), success("job was already free\n"));
    for words in [&["show", "job"], &["ls", "j*"]] {
        let Outcome { code, printed } = outcome(&run(&server, words));
        assert_eq!(code, 0, "{words:?}");
        assert!(printed.contains(mark), "{words:?}, {printed}");
    }

    assert_eq!(unlock("--mark"), success("the mark of job is cleared\n"));
    assert_eq!(outcome(&call(&server, &[], "echo ran")), success("ran\n"));
}

#[test(wire)]
async fn a_cron_job_needs_its_zone_and_reports_a_mark_in_the_future() {
    let server = RedisServer::start();
    let call = |options: &[&str]| {
        outcome(&run(
            &server,
            &[&["run", "--once-per"], options, &["job", "--", "echo", "ran"]].concat(),
        ))
    };

    for mistake in [
        // A cron expression without a zone.
        &["0 3 29 2 *"][..],
        // February 30.
        &["0 3 30 2 *", "--time-zone=UTC"],
        // An unknown zone.
        &["0 3 29 2 *", "--time-zone=Berlin"],
        // A zone for a duration.
        &["1h", "--time-zone=UTC"],
    ] {
        assert_eq!(call(mistake).code, exit::USAGE, "{mistake:?}");
    }

    // The job is due at 03:00 in Berlin on each February 29, which is 02:00 in UTC.
    let leap_days = ["0 3 29 2 *", "--time-zone=Europe/Berlin"];
    assert_eq!(call(&leap_days), success("ran\n"));
    assert_eq!(call(&[&leap_days[..], &["--quiet"]].concat()), success(""));
    let found = show(&server, "job");
    assert!(found["mark"].as_str().unwrap().ends_with("-02-29T02:00:00Z"));

    // A mark is stored in Unix milliseconds. This one lies in the year 2255.
    server
        .query::<()>(cmd("SET").arg("lockkeeper_mark:{job}").arg(9_000_000_000_000_u64))
        .await;

    let Outcome { code, printed } = call(&leap_days);
    assert_eq!(code, exit::FAILURE, "{code}");
    assert!(printed.contains("unlock --mark"), "{printed}");

    assert_ran(&run(&server, &["unlock", "--mark", "job"]));
    assert_eq!(call(&leap_days), success("ran\n"));
}

/// `unlock` sees a held mutex, but the holder stores the mark and releases before `unlock` acts.
#[test(wire)]
async fn a_forced_unlock_keeps_the_mark_of_a_holder_that_has_just_finished() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let job = Background::start(&server, &[ONCE], "job").wait_for_start();
    // This also loads the script.
    assert_eq!(show(&server, "job")["state"], "held");

    // `unlock` inspects the name before it releases. The proxy holds that reply back, while the job finishes.
    let inspection = proxy
        .on(Matcher::scripts().containing("lockkeeper_mark"))
        .nth(1)
        .hold_replies();
    let mut unlock = Command::new(env!("CARGO_BIN_EXE_lockkeeper"));
    unlock.args(["unlock", "--url", &proxy.url(), "--force", "job"]);
    let mut unlock = unlock.stdout(Stdio::null()).spawn().unwrap();
    inspection.fired().await;

    job.finish_command();
    assert!(job.wait_for_exit().0.success());
    inspection.release();

    assert!(unlock.wait().unwrap().success());
    assert_eq!(show(&server, "job")["kind"], "job", "the mark is gone");
}

#[test(wire)]
fn at_most_once_does_not_retry_a_failed_run() {
    let server = RedisServer::start();
    assert_eq!(code(&call(&server, &["--at-most-once"], "exit 3")), 3);
    assert_eq!(outcome(&call(&server, &["--at-most-once"], "echo ran")), success(""));
}

#[test(wire)]
fn a_command_that_exits_with_0_after_a_stop_signal_has_not_succeeded() {
    let server = RedisServer::start();
    // The command sends SIGTERM to the CLI, which forwards it. The CLI is the command's grandparent, and field 4 of
    // `stat` is a process's parent.
    let stopped = "trap 'exit 0' TERM; kill -TERM $(cut -d ' ' -f 4 /proc/$PPID/stat); while :; do sleep 0.02; done";
    let Outcome { code, printed } = outcome(&call(&server, &[], stopped));
    assert_eq!(code, exit::FAILURE, "{code}");
    assert!(printed.contains("does not count"), "{printed}");
    assert_eq!(outcome(&call(&server, &[], "echo ran")), success("ran\n"));
}

#[test(wire)]
fn a_job_whose_background_work_is_stopped_has_not_succeeded() {
    let server = RedisServer::start();
    // The work sends SIGTERM to the CLI, once that says on its standard error that it waits.
    let script = "cli=$(cut -d ' ' -f 4 /proc/$PPID/stat); \
                  (until grep -q 'background work' /proc/$cli/fd/2; do [ -e /proc/$cli ] || exit; \
                  sleep 0.02; done; kill $cli; exec sleep 300) &";
    let errors = server.folder().join("errors");
    let mut command = lockkeeper(&server);
    command.args(["run", ONCE, "job", "--shell", "--", script]);

    let status = command
        .stderr(std::fs::File::create(&errors).unwrap())
        .status()
        .unwrap();

    assert_eq!(status.code(), Some(128 + Signal::SIGTERM as i32));
    assert!(std::fs::read_to_string(errors).unwrap().contains("does not count"));
    assert_eq!(outcome(&call(&server, &[], "echo ran")), success("ran\n"));
}

#[test(wire)]
async fn a_success_that_is_not_recorded_is_reported() {
    let server = RedisServer::start();
    let job = Background::start(&server, &[ONCE], "job").wait_for_start();

    // The server now refuses `SET`, so the mark cannot be written.
    let () = server.query(cmd("ACL").arg(("SETUSER", "default", "-set"))).await;
    job.finish_command();

    let (status, printed) = job.wait_for_exit();
    assert_eq!(status.code(), Some(exit::UNRECORDED), "{printed}");
    assert!(printed.contains("has finished, but may run again"), "{printed}");
}

/// The record is retried for minutes, which must not keep a stopped machine from shutting down.
#[test(long)]
async fn a_stop_signal_ends_the_wait_for_the_record() {
    let server = RedisServer::start();
    let job = Background::start(&server, &[ONCE, "--lease", "1h"], "job").wait_for_start();

    // The server is now out of memory, and refuses to write the mark.
    let () = server.query(cmd("CONFIG").arg(("SET", "maxmemory", 1))).await;
    job.finish_command();

    let is_refused = async || {
        let errors: String = server.query(cmd("INFO").arg("errorstats")).await;
        errors.contains("OOM")
    };
    lockkeeper_testkit::wait_until("a refused write", Duration::from_secs(20), is_refused).await;

    job.signal(Signal::SIGTERM);
    let (status, printed) = job.wait_for_exit();
    assert_eq!(status.code(), Some(exit::UNRECORDED), "{status}");
    assert!(printed.contains("may run again"), "{printed}");
}

/// The options of a daily job that was due this many seconds ago, and that time as the CLI prints it.
fn daily_job(seconds_ago: u64) -> ([String; 2], String) {
    let due = format!("{:.0}", jiff::Timestamp::now() - Duration::from_secs(seconds_ago));
    let fields: Vec<_> = due.trim_end_matches('Z').rsplit([':', 'T']).take(3).collect();
    let schedule = format!("--once-per={} * * *", fields.join(" "));
    ([schedule, "--time-zone=UTC".to_owned()], due)
}

#[test(wire = [(5, false), (11, true)])]
fn a_skipped_call_gets_a_hint_only_long_after_its_time((minutes_late, has_hint): (u64, bool)) {
    let server = RedisServer::start();
    let ([schedule, zone], due) = daily_job(minutes_late * 60);
    let words = ["run", &schedule, &zone, "job", "--", "echo", "ran"];
    assert_eq!(outcome(&run(&server, &words)), success("ran\n"));

    let skipped = run(&server, &words);

    assert_eq!(code(&skipped), 0, "{skipped:?}");
    assert_eq!(skipped.stdout, b"");
    for part in [&due, "--time-zone"] {
        assert_eq!(stderr(&skipped).contains(part), has_hint, "{skipped:?}");
    }
}

#[test(timed)]
fn a_call_that_has_only_waited_past_ten_minutes_gets_no_hint() {
    const LEFT: Duration = Duration::from_secs(10);
    let server = RedisServer::start();
    let ([schedule, zone], _) = daily_job(10 * 60 - LEFT.as_secs());
    let runner = Background::start(&server, &[&schedule, &zone], "job").wait_for_start();
    let waiter = Background::start(&server, &[&schedule, &zone], "job");

    std::thread::sleep(LEFT);
    runner.assert_finishes();

    let (status, printed) = waiter.wait_for_exit();
    assert!(status.success(), "{status}");
    assert_eq!(printed, "");
}

/// Cron would mail any output. The library's simulation checks how long the retries go on.
#[test(wire)]
fn a_job_outlasts_a_short_outage_in_silence() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());

    server.kill();
    let job = Background::start(&server, &["--url", &proxy.url(), ONCE], "job");
    wait_for("a failed attempt", || {
        proxy.connections() > 0 && proxy.open_connections() == 0
    });

    server.restart_empty();
    job.finish_command();
    let (status, printed) = job.wait_for_start().wait_for_exit();

    assert_eq!(status.code(), Some(0));
    assert_eq!(&*printed, "");
    assert_eq!(show(&server, "job")["kind"], "job");
}

/// An outage that is longer than one request may take, and shorter than a call retries.
const OUTAGE: Duration = Duration::from_secs(4);

/// Starts the same job on several machines, and checks that exactly one runs it and that none reports an error.
///
/// The caller has begun the outage. `end_outage` runs once all have started, and is empty if it ends by itself.
async fn assert_one_run(url: &str, machines: usize, end_outage: impl Future<Output = ()>) {
    let start = |_| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lockkeeper"));
        command.args(["run", "--url", url, ONCE, "job", "--", "echo", "ran"]);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };

    let machines: Vec<_> = (0..machines).map(start).collect();
    end_outage.await;
    let outputs: Vec<_> = machines
        .into_iter()
        .map(|machine| machine.wait_with_output().unwrap())
        .collect();

    let runs = outputs.iter().filter(|output| !output.stdout.is_empty()).count();
    assert_eq!(runs, 1, "{outputs:?}");
    assert!(outputs.iter().all(|output| code(output) == 0), "{outputs:?}");
    assert!(outputs.iter().all(|output| output.stderr.is_empty()), "{outputs:?}");
}

#[test(long)]
async fn one_machine_runs_the_job_after_a_master_was_frozen() {
    let cluster = RedisCluster::start(3, false).await;
    let master = cluster.master(cluster.first_master_of(cluster.slot("job").await));
    master.freeze();

    let end_outage = async {
        tokio::time::sleep(OUTAGE).await;
        master.thaw();
    };
    assert_one_run(&cluster.url(), 3, end_outage).await;
}

#[test(long)]
async fn one_machine_runs_the_job_after_writes_were_paused() {
    let server = RedisServer::start();
    let () = server
        .query(cmd("CLIENT").arg(("PAUSE", OUTAGE.as_millis().to_string(), "WRITE")))
        .await;
    assert_one_run(&server.url(), 3, async {}).await;
}

#[test(long)]
async fn one_machine_runs_the_job_after_replicas_were_missing() {
    RedisFeature::MinReplicasInScripts.require();
    let server = RedisServer::builder().config("min-replicas-to-write", "1").start();
    let end_outage = async {
        tokio::time::sleep(OUTAGE).await;
        let () = server
            .query(cmd("CONFIG").arg(("SET", "min-replicas-to-write", 0)))
            .await;
    };
    assert_one_run(&server.url(), 3, end_outage).await;
}

#[cfg(feature = "postgres")]
#[test(long, multi_thread)]
async fn one_machine_runs_the_job_with_fewer_connections_than_machines() {
    let server = lockkeeper_testkit::PostgresServer::start().await;
    server.sql("CREATE ROLE app LOGIN CONNECTION LIMIT 5").await;
    server.sql("GRANT CREATE ON DATABASE postgres TO app").await;
    assert_one_run(&server.url().replace("postgres@", "app@"), 8, async {}).await;
}

#[test(wire, multi_thread)]
async fn show_confirms_a_deployed_job_that_has_not_run() {
    let server = RedisServer::start();
    let keeper = lockkeeper::Keeper::connect(&server.url()).await.unwrap();
    let job = keeper.job("job").once_per(Duration::from_hours(400 * 24));
    let repeating = tokio::spawn(job.repeat(async |_| Ok::<_, lockkeeper::Error>(())));

    wait_for("the job", || show(&server, "job")["kind"] == "job");
    let shown = show(&server, "job");
    assert!(shown["first_due"].is_string() && shown["mark"].is_null(), "{shown}");
    assert!(
        outcome(&run(&server, &["show", "job"]))
            .printed
            .contains("none yet; deployed")
    );

    // That was no run.
    assert_eq!(outcome(&call(&server, &[], "echo ran")), success("ran\n"));
    assert!(show(&server, "job")["first_due"].is_null());
    repeating.abort();
}

#[test(wire)]
fn the_command_knows_its_try_and_show_counts_the_failed_ones() {
    let server = RedisServer::start();
    let try_ending_with = |code| outcome(&call(&server, &[], &format!("echo $LOCKKEEPER_TRY; exit {code}"))).printed;

    assert_eq!([1, 1, 1].map(try_ending_with), ["1\n", "2\n", "3\n"]);
    assert_eq!(show(&server, "job")["failed_tries"]["count"], 3);
    for command in [&["show", "job"][..], &["ls"]] {
        let printed = outcome(&run(&server, command)).printed;
        assert!(printed.contains("3 failed tries for"), "{printed}");
    }

    assert_eq!(try_ending_with(0), "4\n");
    assert!(show(&server, "job")["failed_tries"].is_null());
}

#[test(wire)]
fn a_command_that_a_stop_signal_has_ended_gets_its_try_back() {
    let server = RedisServer::start();
    let cli = "$(cut -d ' ' -f 4 /proc/$PPID/stat)";
    let one_try = |script: &str| call(&server, &["--tries", "1"], &format!("echo $LOCKKEEPER_TRY; {script}")).stdout;

    for (number, trap) in (1..).zip(["", "trap 'exit 3' TERM;", "trap 'exit 0' TERM;"]) {
        let printed = one_try(&format!("{trap} kill -TERM {cli}; while :; do sleep 0.02; done"));
        assert_eq!(printed, format!("{number}\n").as_bytes());
        assert!(show(&server, "job")["failed_tries"].is_null());
    }

    // Only the command gets this signal.
    assert_eq!(one_try("kill -INT $$"), b"4\n");
    assert_eq!(one_try("true"), b"");
    assert_eq!(show(&server, "job")["failed_tries"]["count"], 1);
}

#[test(wire)]
fn the_command_gets_its_scheduled_time_in_the_zone_of_its_job() {
    let server = RedisServer::start();
    let due = |name, schedule: &[&str]| {
        let words = [&["run"], schedule, &["--shell", name, "--", "echo $LOCKKEEPER_DUE"]].concat();
        outcome(&run(&server, &words)).printed
    };

    let new_year = due("yearly", &["--once-per=30 0 1 1 *", "--time-zone=Asia/Tokyo"]);
    assert!(new_year.ends_with("-01-01T00:30:00+09:00\n"), "{new_year}");
    assert!(due("periodic", &[ONCE]).ends_with("T00:00:00+00:00\n"));
    assert_eq!(due("mutex", &[]), "\n");
}

/// The README's advice for a cron command that leaves a worker behind.
#[test(wire)]
fn a_job_under_setsid_does_not_wait_for_its_worker() {
    let server = RedisServer::start();
    let gate = server.folder().join("gate");
    let worker = format!(
        "(for _ in $(seq 600); do [ -e {0} ] && rm {0} && exit; sleep 0.05; done) >/dev/null 2>&1 &",
        gate.display()
    );

    let started = run(
        &server,
        &["run", ONCE, "job", "--", "setsid", "-w", "sh", "-c", &worker],
    );

    assert_eq!(outcome(&started), success(""));
    assert!(show(&server, "job")["mark"].is_string());
    std::fs::write(&gate, "").unwrap();
    wait_for("the worker", || !gate.exists());
}

#[test(wire)]
fn calls_whose_tries_are_used_up_say_so() {
    let server = RedisServer::start();
    let limited = || outcome(&call(&server, &["--tries", "2"], "echo $LOCKKEEPER_TRY; exit 3"));

    assert_eq!([(); 2].map(|()| limited().printed), ["1\n", "2\n"]);
    let refused = call(&server, &["--tries", "2"], "echo ran");
    assert_eq!((code(&refused), &refused.stdout[..]), (1, &b""[..]));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("its tries are used up (2 failed)"));
    assert_eq!(show(&server, "job")["failed_tries"]["count"], 2);

    assert_eq!(outcome(&call(&server, &[], "echo $LOCKKEEPER_TRY")), success("3\n"));
    assert_eq!(limited(), success(""));
}

#[test(wire)]
async fn one_machine_runs_the_job_after_the_memory_was_full() {
    let server = RedisServer::builder().config("maxmemory", "1").start();
    let end_outage = async {
        let is_refused = async || {
            server
                .query::<String>(cmd("INFO").arg("errorstats"))
                .await
                .contains("OOM")
        };
        lockkeeper_testkit::wait_until("a refused write", Duration::from_secs(20), is_refused).await;
        server.set_config("maxmemory", "0").await;
    };
    assert_one_run(&server.url(), 1, end_outage).await;
}

/// The server is down before the call, or from the end of the command until after its lease.
#[test(long = [false, true])]
fn a_job_outlasts_a_long_outage_and_says_so(has_run: bool) {
    let server = RedisServer::builder()
        .config("appendfsync", "always")
        .append_only()
        .start();
    let start = || Background::start(&server, &[ONCE, "--lease", "3s"], "job");
    let running = has_run.then(|| start().wait_for_start());

    server.kill();
    let job = running.unwrap_or_else(start);
    job.finish_command();
    wait_for("the report", || job.errors().contains("retrying"));
    server.restart();

    let (status, printed) = job.wait_for_exit();
    assert_eq!(status.code(), Some(0), "{printed}");
    assert_eq!(printed.lines().count(), 1, "{printed}");
    assert_eq!(outcome(&call(&server, &[], "echo ran")), success(""));
}
