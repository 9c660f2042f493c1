//! `elect`: real processes that lead one after the other.

use std::time::{Duration, Instant};

use lockkeeper_testkit::{Authority, RedisServer, shell_quoted};
use nix::sys::signal::Signal;

use super::fixture::{Background, Program, code, lockkeeper, run, show, stderr, wait_for, wait_for_subscriber};
use crate::exit;

fn candidate(server: &RedisServer, options: &[&str], name: &str) -> Background {
    let options = [options, &["--candidate", name]].concat();
    Background::start_as(server, "elect", &options, &["jobs"])
}

async fn send(server: &RedisServer, line: &str) {
    let words: Vec<_> = line.split(' ').collect();
    server.query::<()>(redis::Cmd::new().arg(words)).await;
}

#[test(wire)]
fn the_command_runs_while_leading_and_the_next_one_takes_over() {
    let server = RedisServer::start();
    let first = candidate(&server, &[], "one").wait_for_start();

    let found = show(&server, "jobs");
    assert_eq!(found["kind"], "election");
    assert_eq!(found["state"], "held");
    assert_eq!(found["holders"][0]["candidate"], "one");
    let term = found["token"].as_u64().unwrap();

    let second = candidate(&server, &[], "two");
    wait_for_subscriber(&server);
    assert!(!second.has_started(), "two holders");

    // The signal is forwarded to the command, and the CLI exits with the command.
    first.signal(Signal::SIGTERM);
    assert_eq!(first.wait_for_exit_code(), Some(exit::BY_SIGTERM));
    let second = second.wait_for_start();

    let found = show(&server, "jobs");
    assert_eq!(found["holders"][0]["candidate"], "two");
    assert!(found["token"].as_u64().unwrap() > term, "the token fell: {found}");

    second.signal(Signal::SIGTERM);
    assert_eq!(second.wait_for_exit_code(), Some(exit::BY_SIGTERM));
    assert_eq!(show(&server, "jobs")["state"], "free");
}

#[test(wire)]
fn the_number_of_standbys_is_reported_as_unknown() {
    let server = RedisServer::start();
    let _leader = candidate(&server, &[], "one").wait_for_start();
    let _standby = candidate(&server, &[], "two");
    wait_for_subscriber(&server);
    let _holder = Background::start_as(&server, "run", &[], &["mutex"]).wait_for_start();

    assert_eq!(show(&server, "jobs")["waiters_unknown"], true);
    assert!(show(&server, "mutex")["waiters_unknown"].is_null());

    for (command, expected) in [("show", "waiters unknown"), ("ls", " unknown ")] {
        for (name, is_unknown) in [("jobs", true), ("mutex", false)] {
            let output = lockkeeper(&server).args([command, name]).output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            assert_eq!(text.contains(expected), is_unknown, "{text}");
        }
    }
}

#[test(wire)]
fn the_command_runs_again_at_the_next_term() {
    let server = RedisServer::start();
    let folder = tempfile::tempdir().unwrap();

    // In each term, the command logs its token and fails. The CLI reports that, and advises `--once`.
    let [terms, messages] = ["terms", "messages"].map(|name| folder.path().join(name));
    let script = format!("echo $LOCKKEEPER_TOKEN >> {}; exit 3", shell_quoted(&terms));

    let mut program = Program(
        lockkeeper(&server)
            .args(["elect", "jobs", "--", "sh", "-c", &script])
            .stderr(std::fs::File::create(&messages).unwrap())
            .spawn()
            .unwrap(),
    );

    let logged_terms = || std::fs::read_to_string(&terms).unwrap_or_default();

    wait_for("three terms", || logged_terms().lines().count() >= 3);
    let messages = std::fs::read_to_string(messages).unwrap();
    assert!(messages.contains("code 3"), "{messages}");
    assert!(messages.contains("--once"), "{messages}");

    let pid = nix::unistd::Pid::from_raw(i32::try_from(program.0.id()).unwrap());
    nix::sys::signal::kill(pid, Signal::SIGTERM).unwrap();
    let mut status = None;
    wait_for("the end", || {
        status = program.0.try_wait().unwrap();
        status.is_some()
    });

    // Between terms the signal ends the CLI. During a term it goes to the command.
    let ended = status.unwrap().code();
    assert!(ended == Some(exit::BY_SIGTERM) || ended == Some(3), "{status:?}");

    let terms: Vec<u64> = logged_terms().lines().map(|line| line.parse().unwrap()).collect();
    assert!(terms.is_sorted_by(|one, next| one < next), "a token fell: {terms:?}");
    wait_for("nobody leads", || show(&server, "jobs")["state"] == "free");
}

#[test(wire)]
fn a_single_term_reports_a_failed_command() {
    let server = RedisServer::start();

    for (script, expected) in [
        ("exit 0", ""),
        ("exit 3", "lockkeeper: the command exited with code 3; resigning\n"),
        (
            "kill -9 $$",
            "lockkeeper: the command was ended by signal 9; resigning\n",
        ),
    ] {
        let output = run(
            &server,
            &["elect", "--once", "--quiet", "--shell", "jobs", "--", script],
        );
        assert_eq!(stderr(&output), expected);
    }
}

/// SIGHUP, SIGUSR1 and SIGUSR2 usually ask a service to reload, so `elect` does not take them as requests to stop.
#[test(wire)]
fn a_reload_ends_neither_the_leader_nor_a_standby() {
    let server = RedisServer::start();
    let leader = candidate(&server, &[], "one").wait_for_start();
    let standby = candidate(&server, &["--verbose"], "two");
    wait_for("the standby's start", || standby.errors().contains("connecting"));

    // The standby ignores the three reload signals. Its exit code shows that only SIGTERM has ended it.
    for signal in [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGTERM] {
        standby.signal(signal);
    }
    assert_eq!(standby.wait_for_exit_code(), Some(exit::BY_SIGTERM));

    // The leader only forwards SIGHUP. After a request to stop it would exit with its command, so a second term shows
    // that it has not taken the signal as one.
    leader.signal(Signal::SIGHUP);
    leader.finish_command();
    wait_for("another term", || {
        leader.errors().matches("became the leader of \"jobs\"").count() >= 2
    });
}

#[test(timed)]
fn a_deposed_leader_is_stopped_and_campaigns_again() {
    let server = RedisServer::start();
    let folder = tempfile::tempdir().unwrap();

    let script = format!(
        "echo $$ $LOCKKEEPER_TOKEN >> {}/terms; while :; do sleep 0.02; done",
        shell_quoted(folder.path())
    );
    let _program = Program(
        lockkeeper(&server)
            .args(["elect", "--lease", "1500ms", "jobs", "--", "sh", "-c", &script])
            .spawn()
            .unwrap(),
    );

    let terms = || -> Vec<(String, u64)> {
        let text = std::fs::read_to_string(folder.path().join("terms")).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        lines
            .map(|(pid, term)| (pid.to_owned(), term.parse().unwrap()))
            .collect()
    };

    wait_for("the first term", || terms().len() == 1);

    let output = run(&server, &["unlock", "--force", "--json", "jobs"]);
    assert_eq!(code(&output), 0, "{output:?}");
    wait_for("another term", || terms().len() == 2);

    let terms = terms();
    let (first_pid, first_token) = &terms[0];
    let (_, second_token) = &terms[1];
    assert!(first_token < second_token, "the token fell: {terms:?}");
    let first_command = format!("/proc/{first_pid}");
    assert!(
        !std::path::Path::new(&first_command).exists(),
        "the first command still runs in the second term"
    );
}

#[test(timed)]
fn once_ends_with_79_if_the_leader_is_deposed() {
    let server = RedisServer::start();
    let deposed = candidate(&server, &["--once", "--lease", "1500ms"], "one").wait_for_start();

    assert_eq!(code(&run(&server, &["unlock", "--force", "jobs"])), 0);
    let (status, text) = deposed.wait_for_exit();
    assert_eq!(status.code(), Some(exit::LOST), "{text}");
    assert!(text.contains("the leadership of \"jobs\" was lost"), "{text}");
}

#[test(wire)]
fn elect_exits_after_once_a_missing_command_or_bad_usage() {
    let server = RedisServer::start();

    // With `--once`, the CLI exits with the command's code.
    let output = run(&server, &["elect", "--once", "jobs", "--", "sh", "-c", "exit 7"]);
    assert_eq!(code(&output), 7, "{output:?}");

    // Even without `--once`, a command that cannot start ends the CLI.
    let output = run(&server, &["elect", "jobs", "--", "no-such-command-anywhere"]);
    assert_eq!(
        code(&output),
        exit::NOT_FOUND,
        "a missing command is not retried: {output:?}"
    );

    // A candidate's name may have at most 1,024 bytes.
    let output = run(
        &server,
        &["elect", "--candidate", &"x".repeat(2_000), "jobs", "--", "true"],
    );
    assert_eq!(code(&output), exit::USAGE, "{output:?}");
}

/// Why the server refuses every campaign for a while.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Full,
    WrongAcl,
}

#[test(stores = [Fault::Full, Fault::WrongAcl])]
async fn a_later_refusal_ends_neither_the_leader_nor_a_standby(fault: Fault) {
    let (begin, end, refusal) = match fault {
        Fault::Full => ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", "memory"),
        Fault::WrongAcl => (
            "ACL SETUSER default resetkeys",
            "ACL SETUSER default allkeys",
            "permission",
        ),
    };
    let server = RedisServer::start();
    let leader = candidate(&server, &[], "one").wait_for_start();
    let standby = candidate(&server, &[], "two");
    wait_for("the wait", || standby.errors().contains("waiting for"));

    // The term ends, and both campaign again: the standby because it has lost its subscription.
    send(&server, begin).await;
    send(&server, "FLUSHALL").await;
    send(&server, "CLIENT KILL TYPE pubsub").await;
    leader.finish_command();
    for candidate in [&leader, &standby] {
        let is_retry = |line: &str| line.contains(refusal) && line.ends_with("retrying");
        wait_for("a retry", || candidate.errors().lines().any(is_retry));
    }

    send(&server, end).await;
    standby.wait_for_start();
}

#[track_caller]
fn wait_for_last_line(candidate: &Background, text: &str) {
    wait_for(text, || {
        candidate
            .errors()
            .lines()
            .last()
            .is_some_and(|line| line.contains(text))
    });
}

#[test(timed)]
async fn a_standby_reports_each_outage_and_its_end() {
    let server = RedisServer::start();
    let _leader = candidate(&server, &["--lease", "10m"], "one").wait_for_start();
    let standby = candidate(&server, &[], "two");
    wait_for_last_line(&standby, "the leader is");

    for _ in 0..2 {
        // The standby campaigns again when it loses its subscription.
        send(&server, "ACL SETUSER default resetkeys").await;
        send(&server, "CLIENT KILL TYPE pubsub").await;
        wait_for_last_line(&standby, "retrying");

        send(&server, "ACL SETUSER default allkeys").await;
        wait_for_last_line(&standby, "available again; standing by");
    }
}

#[test(stores)]
fn a_quiet_candidate_reports_that_the_server_has_started() {
    let server = RedisServer::start();
    server.stop();
    let quiet = candidate(&server, &["--quiet"], "one");
    wait_for_last_line(&quiet, "retrying");

    server.restart_empty();
    wait_for_last_line(&quiet, "available again");
}

#[test(stores = [("ACL SETUSER default resetkeys", "permission"), ("FLUSHALL", "no record")])]
async fn a_failed_resignation_gives_its_reason((fault, reason): (&str, &str)) {
    let server = RedisServer::start();
    let leader = candidate(&server, &["--once", "--lease", "10m"], "one").wait_for_start();

    send(&server, fault).await;
    leader.finish_command();

    let (status, printed) = leader.wait_for_exit();
    assert!(printed.contains(reason), "{printed}");
    assert_eq!(status.code(), Some(0));
}

#[test(timed)]
fn a_former_leader_does_not_suggest_plain_text_for_a_frozen_server() {
    let builder = RedisServer::builder();
    if !builder.can_speak_tls() {
        return lockkeeper_testkit::lanes::skip("the server was built without TLS");
    }
    let authority = Authority::new();
    let server = builder
        .tls(&authority.issue(&["localhost"]), &authority)
        .config("tls-auth-clients", "no")
        .start();
    let port = server.tls_address().port();
    let url = format!(
        "rediss://localhost:{port}?connect-timeout=500ms&{}",
        authority.parameter()
    );
    let leader = candidate(&server, &["--url", &url, "--lease", "2s"], "one").wait_for_start();
    let before_the_freeze = leader.errors().len();
    let printed = || leader.errors().split_off(before_the_freeze);

    server.freeze();
    wait_for("the next campaign's error", || {
        printed().contains("cannot read its state")
    });
    assert!(!printed().contains("use redis://"), "{}", printed());

    server.thaw();
    wait_for("the end of the outage", || printed().contains("available again"));
}

#[test(long)]
fn a_killed_leader_is_replaced_after_its_lease() {
    let server = RedisServer::start();
    let lease = ["--lease", "2s"];
    let first = candidate(&server, &lease, "one").wait_for_start();
    let second = candidate(&server, &lease, "two");

    let killed = Instant::now();
    first.signal(Signal::SIGKILL);
    let second = second.wait_for_start();

    // The bound is generous for a lease of 2 s, but far below the default lease of 30 s.
    assert_in_time!(killed.elapsed() < Duration::from_secs(10), "{:?}", killed.elapsed());

    assert_eq!(show(&server, "jobs")["holders"][0]["candidate"], "two");
    second.signal(Signal::SIGTERM);
    assert_eq!(second.wait_for_exit_code(), Some(exit::BY_SIGTERM));
}

#[test(long)]
fn a_standby_outlives_an_outage_of_the_server() {
    let server = RedisServer::builder().append_only().start();
    let leader = candidate(&server, &["--once", "--lease", "2s"], "one").wait_for_start();
    let standby = candidate(&server, &[], "two");
    wait_for_subscriber(&server);

    // The outage outlasts the ten seconds for which a waiting call tolerates an unreachable server.
    server.freeze();
    let (status, text) = leader.wait_for_exit();
    assert_eq!(status.code(), Some(exit::LOST), "{text}");
    wait_for("the standby reports the error and retries", || {
        standby.errors().contains("retrying")
    });

    server.thaw();
    let standby = standby.wait_for_start();
    assert_eq!(show(&server, "jobs")["holders"][0]["candidate"], "two");

    standby.signal(Signal::SIGTERM);
    assert_eq!(standby.wait_for_exit_code(), Some(exit::BY_SIGTERM));
}

#[test(stores)]
fn all_terms_use_one_keeper() {
    let server = RedisServer::start();
    let folder = tempfile::tempdir().unwrap();
    let owners = folder.path().join("owners");
    let script = format!("echo $LOCKKEEPER_OWNER >> {}", shell_quoted(&owners));

    let mut command = lockkeeper(&server);
    let command = command.args(["elect", "--quiet", "jobs", "--", "sh", "-c", &script]);
    let _candidate = Program(command.spawn().unwrap());
    let logged = || std::fs::read_to_string(&owners).unwrap_or_default();
    wait_for("two terms", || logged().matches('\n').count() >= 2);

    // An owner id begins with the id of its keeper.
    let logged = logged();
    let owners: Vec<_> = logged.lines().filter_map(|owner| owner.split_once(':')).collect();
    assert_eq!(owners[0].0, owners[1].0);
    assert_ne!(owners[0].1, owners[1].1);
}
