//! When `run` and `elect` print the library's warnings about the setup.

use lockkeeper_testkit::{RedisServer, free_address};

use super::fixture::{assert_ran, code, run, stderr};
use crate::terminal::Terminal;
use crate::{cli, exit};

const EVICTION: &str = "lockkeeper: warning: a full server would evict held locks";

fn evicting_server() -> RedisServer {
    let builder = RedisServer::builder().config("maxmemory", "1gb");
    builder.config("maxmemory-policy", "allkeys-lru").start()
}

#[test(wire)]
fn without_a_terminal_only_verbose_and_elect_warn() {
    let server = evicting_server();
    let errors_of = |line: &str| {
        let output = run(&server, &line.split(' ').collect::<Vec<_>>());
        assert_ran(&output);
        stderr(&output)
    };

    for line in ["run --verbose job -- true", "elect --once chief -- true"] {
        let errors = errors_of(line);
        assert_eq!(errors.matches(EVICTION).count(), 1, "{line}: {errors}");
        assert!(errors.contains("policy: allkeys-lru"), "{line}: {errors}");
    }
    for line in [
        "run job -- true",
        "run --once-per 1h nightly -- true",
        "elect --once --quiet chief -- true",
    ] {
        assert_eq!(errors_of(line), "", "{line}");
    }
}

#[test(wire)]
async fn run_warns_on_a_terminal() {
    let server = evicting_server();
    let terminal = Terminal::open();

    let _run = terminal.start(&server.url(), &["run", "job", "--", "true"]);

    terminal.wait_for_text(EVICTION).await;
}

#[test(wire)]
async fn replicas_that_cannot_confirm_are_warned_of() {
    let server = RedisServer::start();
    let () = server
        .query(redis::cmd("ACL").arg(("SETUSER", "default", "-role", "-wait")))
        .await;

    let output = run(&server, &["run", "--verbose", "job", "--", "true"]);

    assert!(
        stderr(&output).contains("warning: cannot wait for replicas"),
        "{output:?}"
    );
}

/// Each attempt to connect creates a keeper, which warns again.
#[test(timed)]
fn a_warning_is_printed_once_for_all_attempts() {
    // The library does not know this short form of the loopback address, so it expects a password.
    let url = format!("redis://127.1:{}", free_address().port());

    let output = cli::run(&url, &["run", "--verbose", "--wait", "1500ms", "job", "--", "true"]);

    assert_eq!(code(&output), exit::UNREACHABLE, "{output:?}");
    assert_eq!(stderr(&output).matches("without a password").count(), 1, "{output:?}");
}

/// The CLI reports a loss in its own words.
#[test(timed)]
fn other_warnings_of_the_library_are_not_printed() {
    let server = RedisServer::start();

    let output = run(
        &server,
        &["run", "--verbose", "--max-hold", "200ms", "job", "--", "sleep", "300"],
    );

    assert_eq!(code(&output), exit::LOST, "{output:?}");
    assert!(!stderr(&output).contains("warning"), "{output:?}");
}
