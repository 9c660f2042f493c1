//! Tests that the timeout `--wait` covers connecting, waiting and clean-up, even if the server does not respond.

use std::assert_matches;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use lockkeeper_testkit::{Matcher, Need, Proxy, RedisServer};
use nix::sys::signal::Signal;

use super::fixture::{Background, code, lockkeeper, preloadable, side_by_side, wait_for};
use crate::exit;

/// The delay that a busy machine may add to a timeout.
const LEEWAY: Duration = Duration::from_millis(2_500);

/// How long the CLI may clean up after `--wait` has ended.
const CLEANUP_TIMEOUT: Duration = Duration::from_millis(500);

#[test(timed)]
fn a_server_that_freezes_meanwhile_does_not_outlast_the_wait() {
    // Long enough for each waiter to start, notice the freeze, and send a request that stays unanswered.
    const WAIT: Duration = Duration::from_secs(6);
    let server = RedisServer::start();

    // The options and the names to acquire. Another process holds the last name.
    let cases: [(&[&str], &[&str]); 7] = [
        (&[], &["mutex"]),
        (&["--as", "fair"], &["fair"]),
        (&["--as", "write"], &["write"]),
        (&["--as", "permit", "--permits", "1"], &["permit"]),
        (&["--all"], &["a-free", "several"]),
        (&["--all", "--layout", "plain"], &["a-free-plain", "several-plain"]),
        (&["--all", "--as", "fair"], &["a-free-fair", "several-fair"]),
    ];

    let holders = cases.map(|(options, names)| Background::start(&server, options, names[names.len() - 1]));
    let _holders = holders.map(Background::wait_for_start);

    let started = Instant::now();
    let waiters = cases.map(|(options, names)| {
        let options = [&["--wait", "6s"], options].concat();
        Background::start_as(&server, "run", &options, names)
    });

    let runtime = tokio::runtime::Runtime::new().unwrap();
    wait_for("each waiter has subscribed", || {
        let channels = runtime.block_on(server.pubsub_channels()).join(" ");
        let mut held = cases.iter().filter_map(|(_, names)| names.last());
        held.all(|name| channels.contains(&format!("{{{name}}}")))
    });

    server.freeze();
    for (waiter, (options, names)) in waiters.into_iter().zip(cases) {
        let (status, printed) = waiter.wait_for_exit();
        let took = started.elapsed();
        assert_in_time!(took < WAIT + LEEWAY, "{options:?} {names:?} took {took:?}: {printed}");
        assert_matches!(
            status.code(),
            Some(exit::UNREACHABLE | exit::NOT_ACQUIRED),
            "{status:?}: {printed}"
        );

        // At most three lines: the report of the wait, the error, and the warning about the incomplete clean-up.
        assert!(printed.contains("expires"), "{options:?} {names:?}: {printed}");
        assert!(printed.lines().count() <= 3, "{printed}");
    }

    server.thaw();
}

#[test(timed)]
fn a_frozen_server_adds_nothing_to_the_wait() {
    const WAIT: Duration = Duration::from_secs(2);
    const TOLERANCE: Duration = Duration::from_millis(200);
    let server = RedisServer::start();
    let _holder = Background::start(&server, &[], "job").wait_for_start();

    // A busy machine delays some runs, but a timeout longer than `--wait` delays all of them. So one of five suffices.
    for _ in 0..5 {
        let (status, took) = freeze_during_a_wait_of_two_seconds(&server);
        if status.code() == Some(exit::UNREACHABLE) && took < WAIT + TOLERANCE {
            return;
        }
    }
    panic!("no waiter has reported the unreachable server on time");
}

/// Starts a waiter for "job", and freezes the server until it exits. Returns its status and how long it has waited.
fn freeze_during_a_wait_of_two_seconds(server: &RedisServer) -> (ExitStatus, Duration) {
    let waiter = Background::start(server, &["--wait", "2s", "--verbose"], "job");
    wait_for("the start of the wait", || waiter.errors().contains("connecting"));
    let started = Instant::now();
    wait_for("its report", || waiter.errors().lines().count() > 1);

    server.freeze();
    let (status, printed) = waiter.wait_for_exit();
    let took = started.elapsed();
    server.thaw();

    note!("{status} after {took:?}: {printed}");
    (status, took)
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    Frozen,
    Killed,
}

#[test(timed = [Failure::Frozen, Failure::Killed])]
fn a_failed_node_of_a_quorum_does_not_delay_the_exit(failure: Failure) {
    let nodes = [(); 3].map(|()| RedisServer::start());
    let hosts = nodes.each_ref().map(|node| node.address().to_string());
    let url = format!("quorum://{}?durable=true", hosts.join(","));
    let holder = Background::start(&nodes[0], &["--url", &url], "job").wait_for_start();

    match failure {
        Failure::Frozen => nodes[0].freeze(),
        Failure::Killed => nodes[0].kill(),
    }
    let finished = Instant::now();
    holder.finish_command();
    let (status, errors) = holder.wait_for_exit();
    let took = finished.elapsed();

    assert!(status.success(), "{errors}");
    assert_in_time!(took < Duration::from_secs(1), "{took:?}");
}

#[test(long)]
fn a_server_that_answers_nothing_does_not_outlast_the_wait() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let url = proxy.url();

    let time_unreachable_run = |wait: &str, options: &[&str]| {
        let started = Instant::now();
        let words = [&["run", "--wait", wait], options, &["job", "--", "true"]].concat();
        let output = lockkeeper(&server).env("LOCKKEEPER_URL", &url).args(words).output();
        let output = output.unwrap();
        assert_eq!(code(&output), exit::UNREACHABLE, "{output:?}");
        (started.elapsed(), output)
    };

    // Swallow traffic from the first script on, so that connecting still works.
    let hole = proxy.on(Matcher::scripts()).black_hole();
    side_by_side(
        [&[][..], &["--as", "permit"], &["--as", "permit", "--permits", "2"]],
        |options| {
            let single_attempt = Duration::from_secs(2);
            let wait_and_cleanup = Duration::from_millis(500) + CLEANUP_TIMEOUT;
            for (wait, timeout) in [("0", single_attempt), ("500ms", wait_and_cleanup)] {
                let (took, output) = time_unreachable_run(wait, options);
                assert_in_time!(took < timeout + LEEWAY, "{took:?}: {output:?}");
            }
        },
    );

    // Now even connecting gets no answer. The bounds allow about 1.5 s beyond `--wait`, for a busy machine.
    drop(hole);
    proxy.clear();
    let _hole = proxy.on(Matcher::any()).black_hole();
    let (took, output) = time_unreachable_run("3s", &[]);
    assert_in_time!(took < Duration::from_millis(4_500), "{took:?}: {output:?}");

    let (took, output) = time_unreachable_run("100ms", &[]);
    assert_in_time!(took < Duration::from_millis(1_500), "{took:?}: {output:?}");
}

/// In the CLI, the first name lookup works, and each later one hangs for 20 seconds. The CLI must not wait for those.
#[test(long)]
fn a_name_lookup_that_hangs_does_not_outlast_the_wait() {
    needs!(Need::CCompiler);
    let server = RedisServer::start();
    let library = preloadable(&server, "hanging_lookup");

    let url = format!("redis://localhost:{}", server.address().port());
    let words = ["run", "--url", &url, "--wait", "500ms", "job", "--", "true"];

    let started = Instant::now();
    let output = lockkeeper(&server).env("LD_PRELOAD", library).args(words).output();

    // The first connection may still acquire the lock, so success is possible too. The bound of 7 s covers the wait and
    // the release timeout of 5 s.
    assert_in_time!(started.elapsed() < Duration::from_secs(7) + LEEWAY, "{output:?}");
    assert_matches!(code(&output.unwrap()), 0 | exit::UNREACHABLE | exit::NOT_ACQUIRED);
}

/// The guardian is the helper process that starts the command. The CLI starts it before it has the lock.
#[test(wire)]
fn a_guardian_that_is_killed_during_the_wait_is_replaced() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &[], "job").wait_for_start();
    let waiter = Background::start(&server, &["--quiet"], "job");

    // The guardian is the only child of a CLI that is still waiting.
    wait_for("the guardian", || waiter.children().len() == 1);
    for pid in waiter.children() {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), Signal::SIGKILL).unwrap();
        let state = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();

        // The state "Z" means that the process has exited.
        wait_for("the helper's end", || state().contains(") Z "));
    }

    // The waiter can run its command only with a new guardian.
    holder.finish_command();
    waiter.finish_command();
    let (status, errors) = waiter.wait_for_exit();
    assert!(status.success(), "{errors}");
}
