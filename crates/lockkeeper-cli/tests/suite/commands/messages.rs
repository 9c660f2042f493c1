//! What `run` prints while it waits, `--verbose`, `--quiet` and `--busy-code`, and what the CLI must not print.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisFeature, RedisServer, wait_until};

use super::fixture::{Background, code, lockkeeper, run, show, stderr, stdout, wait_for};
use crate::exit;

#[test(timed)]
fn a_waiter_names_the_holder_and_verbose_reports_each_stage() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &[], "job").wait_for_start();
    let pid = format!("(pid {})", show(&server, "job")["holders"][0]["process"]["pid"]);

    let quiet = Background::start(&server, &["--quiet"], "job");
    let several = Background::start_as(&server, "run", &["--all"], &["free", "job"]);
    let verbose = Background::start(&server, &["--verbose"], "job");
    for waiter in [&several, &verbose] {
        wait_for("the holder is named", || waiter.errors().contains(&pid));
        assert!(waiter.errors().contains("waiting for \"job\": held by "));
    }

    for program in [&quiet, &several, &verbose, &holder] {
        program.finish_command();
    }

    let (_, printed) = quiet.wait_for_exit();
    assert_eq!(printed, "");
    let (_, printed) = several.wait_for_exit();
    assert_eq!(printed.lines().count(), 1);
    let (_, printed) = verbose.wait_for_exit();
    // Each line begins with "lockkeeper:", so this is the first word of each message. The fourth message is "the
    // command exited with code 0".
    let first_words: Vec<_> = printed.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    assert_eq!(
        first_words,
        ["connecting", "waiting", "acquired", "the", "released"],
        "{printed}"
    );
}

/// The server has no replica. So each grant waits in vain for its confirmation, while the CLI inspects the lock.
#[test(timed, multi_thread)]
async fn a_process_does_not_name_itself_as_the_holder() {
    // `run` ends after its first attempt. `elect` may print its report only after the first error.
    for (command, attempts) in [("run", 1), ("elect", 2)] {
        let server = RedisServer::start();
        let url = format!("{}?replicas=1", server.url());
        let waiter = Background::start_as(&server, command, &["--url", &url], &["job"]);

        wait_until("the unconfirmed grants", Duration::from_secs(20), async || {
            waiter.errors().contains("replicas confirmed") && server.calls("wait").await >= attempts
        })
        .await;

        assert!(!waiter.errors().contains("(pid "), "{}", waiter.errors());
    }
}

#[test(timed, multi_thread)]
async fn a_waiter_names_the_holder_without_listing_the_queue() {
    const QUEUED: u64 = 200;
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let _guard = keeper.fair_mutex("job").lock().await.unwrap();
    for _ in 0..QUEUED {
        let mutex = keeper.fair_mutex("job");
        tokio::spawn(async move { mutex.lock().await.map(drop) });
    }
    let is_queued = async || keeper.inspect("job").await.unwrap().waiting.len() as u64 == QUEUED;
    wait_until("the queue", Duration::from_secs(20), is_queued).await;

    // An inspection reads the timeout of each waiter that it lists. This wait is long enough for a report.
    let before = server.calls("zscore").await;
    let output = run(
        &server,
        &["run", "--as", "fair", "--wait", "1500ms", "job", "--", "true"],
    );

    assert_in_time!(stderr(&output).contains("held by"), "{output:?}");
    let reads = server.calls("zscore").await - before;
    assert!(reads < QUEUED, "{reads}");
}

#[test(timed)]
fn the_first_report_gives_the_error_of_a_server_that_grants_nothing() {
    RedisFeature::MinReplicasInScripts.require();
    let server = RedisServer::builder().config("min-replicas-to-write", "1").start();

    let waiters = [
        ("run", &["--as", "mutex"][..]),
        ("run", &["--as", "read"]),
        ("run", &["--as", "write"]),
        ("run", &["--once-per", "5m", "--wait", "1m", "--verbose"]),
        ("elect", &[]),
    ]
    .map(|(subcommand, options)| Background::start_as(&server, subcommand, options, &["job"]));

    for waiter in waiters {
        let first_report = || {
            let printed = waiter.errors();
            let mut lines = printed.lines().filter(|line| !line.contains("connecting to"));
            lines.next().map(str::to_owned)
        };

        wait_for("the wait is reported", || first_report().is_some());
        assert!(first_report().unwrap().contains("NOREPLICAS"), "{}", waiter.errors());
    }
}

#[test(wire)]
fn the_busy_code_applies_only_if_another_client_came_first() {
    let server = RedisServer::start();
    let _holder = Background::start(&server, &[], "held").wait_for_start();

    // The columns are the options, the exit code, and whether standard error stays empty. The name "job" is free.
    for (options, expected, is_silent) in [
        ("--busy-code 3 --wait 0 held", 3, false),
        ("--busy-code 0 --quiet --wait 0 held", 0, true),
        ("--busy-code 3 --once-per 5m --wait 0 held", 3, false),
        // The command runs, and its own code is not replaced although it equals the CLI's code for a busy lock.
        ("--busy-code 0 --once-per 5m job", exit::NOT_ACQUIRED, true),
        (
            "--busy-code 0 --quiet --wait 0 --url redis://127.0.0.1:1 job",
            exit::UNREACHABLE,
            false,
        ),
    ] {
        let split: Vec<_> = options.split(' ').collect();
        let words = [&["run", "--shell"], &split[..], &["--", "exit 75"]].concat();

        let output = run(&server, &words);
        assert_eq!(code(&output), expected, "{options}: {output:?}");
        assert_eq!(output.stderr.is_empty(), is_silent, "{options}: {output:?}");
    }
}

#[test(timed)]
fn a_server_that_freezes_late_in_the_wait_is_not_busy() {
    let server = RedisServer::start();
    let _holder = Background::start(&server, &[], "job").wait_for_start();

    let started = Instant::now();
    let waiters = [&[][..], &["--once-per", "5m", "--verbose"]]
        .map(|kind| Background::start(&server, &[&["--wait", "2s", "--busy-code", "0"], kind].concat(), "job"));
    wait_for("the waits are reported", || {
        waiters.iter().all(|waiter| waiter.errors().contains("waiting for"))
    });

    server.freeze();
    // The CLI checks that the server still replies 400 ms before the wait of 2 s ends. On a slow machine, the freeze
    // may have come after that check.
    let is_late = started.elapsed() > Duration::from_millis(1_550);
    for (status, printed) in waiters.map(Background::wait_for_exit) {
        assert!(
            status.code() == Some(exit::UNREACHABLE) || is_late,
            "{status:?}: {printed}"
        );

        let error = printed.lines().find(|line| line.contains("could not be reached"));
        let is_named = |error: &str| error.contains("\"job\"") && error.contains(&server.address().to_string());
        assert!(error.is_none_or(is_named), "{printed}");
    }

    server.thaw();
}

#[test(wire = ["--force", "--mark"])]
fn unlock_hides_the_password_of_a_url_that_is_given_as_the_name(option: &str) {
    let server = RedisServer::builder()
        .user("guest", "on >secret ~other:* +@all")
        .start();
    let without_permission = format!("--url=redis://guest:secret@{}", server.address());

    for name in [
        "redis://:canary@host",
        "redis://:canary\"@host:no-port\r",
        "redis://:canary\"}@host",
        "migrate:mysql://app:canary@host",
        "postgres://app@host/shop?password=canary",
    ] {
        for variant in [&[][..], &["--json"], &[&without_permission]] {
            let output = run(&server, &[&["unlock", option], variant, &["--", name]].concat());
            let printed = stdout(&output) + &stderr(&output);
            assert!(!printed.contains("canary"), "{printed}");
        }
    }
}

#[test(wire = [
    ("redis://:canary@host", "redis://host"),
    ("migrate:postgres://app:canary@host", "<NAME>"),
    ("https://host/page", "https://host/page"),
])]
async fn unlock_frees_a_name_that_is_a_url((name, shown): (&str, &str)) {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let _guard = keeper.mutex(name).lock().await.unwrap();

    let output = run(&server, &["unlock", "--force", "--", name]);

    assert!(stdout(&output).starts_with(&format!("{shown} freed")), "{output:?}");
    assert!(!keeper.inspect(name).await.unwrap().is_held());
}

#[test(wire)]
fn windows_line_endings_are_named_as_the_cause() {
    let server = RedisServer::start();
    let script = server.folder().join("backup");
    std::fs::write(&script, "#!/bin/sh\r\ntrue\r\n").unwrap();
    std::fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();

    for (words, cause) in [
        (&["run", "job", "--", "true\r"][..], "carriage return"),
        (&["run", "job", "--", script.to_str().unwrap()], "Windows line endings"),
        (&["run", "job", "--", "backup"], "Windows line endings"),
        (&["ls\r"], "carriage return"),
        (&["show", "job", "--json\r"], "carriage return"),
    ] {
        let mut command = lockkeeper(&server);
        let output = command.env("PATH", server.folder()).args(words).output().unwrap();

        let printed = stderr(&output);
        assert!(printed.contains(cause) && !printed.contains("--shell"), "{printed}");
    }
}

#[test(wire = ["run", "elect"])]
fn a_command_that_cannot_run_is_shown_without_its_password(subcommand: &str) {
    let server = RedisServer::start();

    for (word, shown, advice) in [
        ("PGPASSWORD=canary", "PGPASSWORD", "put env before"),
        ("mysqldump -pcanary shop", "mysqldump", "--shell"),
        ("postgres://app:canary@db", "postgres", "--shell"),
    ] {
        let output = run(&server, &[subcommand, "--verbose", "job", "--", word, "canary"]);

        let printed = stderr(&output);
        assert!(printed.contains(&format!("cannot run {shown}…")), "{printed}");
        assert!(printed.contains(advice), "{printed}");
        assert!(!printed.contains("canary"), "{printed}");
    }
}

#[test(wire)]
fn a_script_that_is_not_executable_gets_no_advice_about_the_shell() {
    let server = RedisServer::start();
    let script = server.folder().join("nightly report");
    std::fs::write(&script, "#!/bin/sh\n").unwrap();

    let output = run(&server, &["run", "job", "--", script.to_str().unwrap()]);

    let printed = stderr(&output);
    assert!(printed.contains("Permission denied"), "{printed}");
    assert!(!printed.contains("--shell"), "{printed}");
}
