//! `run`, `show` and `unlock`.

use std::io::{BufRead, BufReader, Write};
use std::time::{Duration, Instant};

use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisServer, shell_quoted};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::fixture::{
    Background, assert_busy, assert_ran, code, lockkeeper, run, show, side_by_side, stderr, stdout, try_run, wait_for,
    wait_for_subscriber,
};
use crate::exit;

#[test(wire)]
fn the_command_runs_under_the_lock_and_its_code_comes_back() {
    let server = RedisServer::start();

    // The command prints two lines while it holds the lock: the output of `show`, and its own variables.
    let program = shell_quoted(env!("CARGO_BIN_EXE_lockkeeper"));
    let script =
        format!("{program} show --json job; echo \"$LOCKKEEPER_NAME $LOCKKEEPER_TOKEN $LOCKKEEPER_OWNER\"; exit 7");

    let output = run(&server, &["run", "job", "--", "sh", "-c", &script]);
    assert_eq!(code(&output), 7, "{output:?}");

    let text = stdout(&output);
    let mut lines = text.lines();
    let held: Value = serde_json::from_str(lines.next().unwrap()).unwrap();
    assert_eq!(held["name"], "job");
    assert_eq!(held["kind"], "mutex");
    assert_eq!(held["layout"], "redisson");
    assert_eq!(held["state"], "held");

    let holder = &held["holders"][0];
    assert_eq!(holder["holds"], 1);

    // Most of the default lease of 30 s is left.
    assert!(holder["ttl_ms"].as_u64().unwrap() > 25_000);

    let variables = format!("job {} {}", held["token"], holder["owner"].as_str().unwrap());
    assert_eq!(lines.next().unwrap(), variables);

    assert_eq!(show(&server, "job")["state"], "free");
}

#[test(wire)]
fn a_command_that_cannot_run_frees_the_lock() {
    let server = RedisServer::start();
    for (command, expected) in [
        ("no-such-command-anywhere", exit::NOT_FOUND),
        ("/etc/passwd", exit::NOT_EXECUTABLE),
    ] {
        let output = run(&server, &["run", "job", "--", command]);
        assert_eq!(code(&output), expected, "{output:?}");
        assert_eq!(show(&server, "job")["state"], "free");
    }

    // A command that starts but dies of a signal gives the code that a shell would report.
    let output = run(&server, &["run", "job", "--", "sh", "-c", "kill -TERM $$"]);
    assert_eq!(code(&output), exit::BY_SIGTERM);
}

#[test(wire = [0_u8], timed = [2_u8])]
fn a_held_lock_is_not_acquired_in_time(seconds: u64) {
    let server = RedisServer::start();

    // Each layout uses its own name as the name of the lock.
    side_by_side(["redisson", "plain"], |layout| {
        let holder = Background::start(&server, &["--layout", layout], layout).wait_for_start();

        let wait = format!("--wait={seconds}s");
        let started = Instant::now();
        assert_busy(&run(&server, &["run", &wait, "--layout", layout, layout, "--", "true"]));
        assert!(started.elapsed() >= Duration::from_secs(seconds));

        assert_eq!(show(&server, layout)["layout"], layout);
        holder.assert_finishes();
        assert_ran(&try_run(&server, &["--layout", layout], &[layout]));
    });
}

#[test(wire)]
fn a_waiting_command_starts_when_the_lock_is_freed() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &[], "job").wait_for_start();
    let waiting = Background::start(&server, &[], "job");
    wait_for_subscriber(&server);

    holder.assert_finishes();

    let second = waiting.wait_for_start();
    second.assert_finishes();
}

#[test(wire)]
fn a_signal_while_waiting_leaves_nothing() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &[], "job").wait_for_start();
    let waiting = Background::start(&server, &[], "job");
    wait_for_subscriber(&server);

    waiting.signal(Signal::SIGTERM);
    assert_eq!(waiting.wait_for_exit_code(), Some(exit::BY_SIGTERM));

    holder.assert_finishes();
    assert_eq!(show(&server, "job")["state"], "free");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    assert!(runtime.block_on(server.pubsub_channels()).is_empty());
}

#[test(wire)]
fn a_signal_is_forwarded_and_the_lock_released() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &[], "job").wait_for_start();
    holder.signal(Signal::SIGTERM);
    assert_eq!(holder.wait_for_exit_code(), Some(exit::BY_SIGTERM));
    assert_eq!(show(&server, "job")["state"], "free");
}

#[test(wire)]
fn a_force_unlock_is_reported_to_the_operator_and_to_the_holder() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &[], "job").wait_for_start();

    let output = run(&server, &["unlock", "--force", "--json", "--reason", "test", "job"]);
    assert_eq!(code(&output), 0, "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["freed"], true);
    assert_eq!(report["state"], "free");
    assert_eq!(report["holders"].as_array().unwrap().len(), 1);

    holder.finish_command();
    let (status, text) = holder.wait_for_exit();
    assert_eq!(status.code(), Some(exit::LOST), "{text}");
    assert!(text.contains("on \"job\" was lost"), "{text}");

    let again = run(&server, &["unlock", "--force", "--json", "job"]);
    let report: Value = serde_json::from_slice(&again.stdout).unwrap();
    assert_eq!(report["freed"], false);
    assert_eq!(
        code(&run(&server, &["unlock", "job"])),
        exit::USAGE,
        "never without --force"
    );
}

#[test(timed = [&["job"][..], &["other", "job"]])]
fn a_force_unlock_stops_the_holder(names: &[&str]) {
    let server = RedisServer::start();
    let holder = Background::start_as(&server, "run", &["--lease", "3s", "--all"], names).wait_for_start();

    assert_ran(&run(&server, &["unlock", "--force", "job"]));

    // The test never lets the command finish. The next renewal detects the loss and stops it.
    let (status, text) = holder.wait_for_exit();
    assert_eq!(status.code(), Some(exit::LOST), "{text}");
    assert!(text.contains("\"job\" was lost while the command ran"), "{text}");

    // A holder of two names releases the one that it has not lost, instead of letting it expire.
    assert_eq!(show(&server, "other")["state"], "free");
}

#[test(timed)]
fn a_frozen_server_ends_the_command_before_its_key_can_expire() {
    let server = RedisServer::start();
    let holder = Background::start(&server, &["--lease", "1200ms"], "job").wait_for_start();

    let frozen = Instant::now();
    server.freeze();
    let (status, text) = holder.wait_for_exit();
    server.thaw();

    assert_eq!(status.code(), Some(exit::LOST), "{text}");
    // The CLI does not spend its five-second release timeout on a lock that has expired.
    assert_in_time!(frozen.elapsed() < Duration::from_secs(5), "{:?}", frozen.elapsed());
}

/// Whether a process is gone, or is a zombie.
fn has_ended(pid: &str) -> bool {
    match std::fs::read_to_string(format!("/proc/{pid}/stat")) {
        Ok(stat) => stat.rsplit(')').next().unwrap_or("").trim_start().starts_with('Z'),
        Err(_) => true,
    }
}

#[test(wire)]
fn a_killed_cli_leaves_neither_child_nor_grandchild() {
    let server = RedisServer::start();
    let folder = tempfile::tempdir().unwrap();
    let script = format!(
        "sleep 300 & echo $! > {0}/grandchild; echo $$ > {0}/child; touch {0}/ready; wait",
        shell_quoted(folder.path())
    );

    let mut program = lockkeeper(&server)
        .args(["run", "job", "--", "sh", "-c", &script])
        .spawn()
        .unwrap();
    wait_for("the command started", || folder.path().join("ready").exists());

    program.kill().unwrap();
    program.wait().unwrap();

    for whose in ["child", "grandchild"] {
        let pid = std::fs::read_to_string(folder.path().join(whose)).unwrap();
        wait_for("the process is gone", || has_ended(pid.trim()));
    }
}

#[test(wire)]
fn a_server_that_is_down_at_the_start_is_waited_for() {
    let server = RedisServer::start();
    server.stop();

    // A wait with a timeout lasts that long, and then gives up.
    let started = Instant::now();
    let given_up = run(&server, &["run", "--wait", "1200ms", "job", "--", "true"]);
    assert_eq!(code(&given_up), exit::UNREACHABLE, "{given_up:?}");
    assert!(started.elapsed() >= Duration::from_millis(1_200), "{given_up:?}");

    // Each of these calls starts while the server is down, and gets the lock once it is up.
    for (command, options) in [("run", &[][..]), ("run", &["--wait", "20s"]), ("elect", &[])] {
        let waiter = Background::start_as(&server, command, options, &["job"]);
        wait_for("a first failure", || waiter.errors().contains("retrying"));

        server.restart_empty();
        let waiter = waiter.wait_for_start();
        let printed = waiter.errors();
        assert_eq!(printed.matches("retrying").count(), 1, "printed once: {printed}");

        waiter.finish_command();
        if command == "elect" {
            waiter.signal(Signal::SIGTERM);
            waiter.wait_for_exit();
        } else {
            assert_eq!(waiter.wait_for_exit_code(), Some(0));
        }
        server.stop();
    }

    // Only a signal ends a candidate's wait.
    let standby = Background::start_as(&server, "elect", &[], &["job"]);
    wait_for("a first failure", || standby.errors().contains("retrying"));
    standby.signal(Signal::SIGTERM);
    assert_eq!(standby.wait_for_exit_code(), Some(exit::BY_SIGTERM));
}

#[test(wire)]
fn passwords_are_taken_and_never_shown() {
    const CANARY: &str = "canary-7f3a";
    let server = RedisServer::builder().password(CANARY).start();
    let address = format!("redis://{}", server.address());

    let right = lockkeeper(&server)
        .env("LOCKKEEPER_URL", &address)
        .env("LOCKKEEPER_PASSWORD", CANARY)
        .args(["run", "job", "--", "true"])
        .output()
        .unwrap();
    assert_eq!(code(&right), 0, "{right:?}");

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("{CANARY}\n")).unwrap();
    let from_file = lockkeeper(&server)
        .env("LOCKKEEPER_URL", &address)
        .args(["show", "--password-file", file.path().to_str().unwrap(), "job"])
        .output()
        .unwrap();
    assert_eq!(code(&from_file), 0, "{from_file:?}");

    let wrong = lockkeeper(&server)
        .env("LOCKKEEPER_URL", &address)
        .env("LOCKKEEPER_PASSWORD", format!("{CANARY}-wrong"))
        .env("RUST_LOG", "trace")
        .args(["show", "job"])
        .output()
        .unwrap();
    assert_ne!(code(&wrong), 0);

    for output in [&right, &from_file, &wrong] {
        let text = stdout(output) + &stderr(output);
        assert!(!text.contains(CANARY), "{text}");
    }
}

#[test(wire)]
async fn the_password_file_is_read_for_each_connection() {
    let server = RedisServer::builder().user("job", "on >first ~* &* +@all").start();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "first").unwrap();
    let url = format!("redis://job@{}", server.address());
    let options = ["--url", &url, "--password-file", file.path().to_str().unwrap()];

    // In each round the holder is disconnected, and must log in with "second" to release the lock.
    // Round 1: it starts with "first", and finds the new password in the file.
    // Round 2: it starts with "second", finds the file empty, and keeps the password that it has.
    for contents in ["second", ""] {
        let holder = Background::start(&server, &options, "job").wait_for_start();

        std::fs::write(file.path(), contents).unwrap();
        let _: () = server
            .query(redis::cmd("ACL").arg(&["SETUSER", "job", "resetpass", ">second"]))
            .await;
        let _: u64 = server.query(redis::cmd("CLIENT").arg(&["KILL", "USER", "job"])).await;

        holder.finish_command();
        let (status, errors) = holder.wait_for_exit();
        assert!(status.success(), "{errors}");
        assert_eq!(show(&server, "job")["state"], "free");
    }
}

#[test(wire)]
fn the_command_does_not_inherit_the_servers_password() {
    const CANARY: &str = "canary-7f3a";
    let server = RedisServer::builder().password(CANARY).start();
    let plain = format!("redis://{}/", server.address());
    let secret = format!("redis://:{CANARY}@{}/", server.address());
    let in_url = format!("--url={secret}");

    for command in [&["run"][..], &["elect", "--once"]] {
        // The password is in its own variable, in the URL's variable, in `--url`, or in all three.
        for (options, url, password) in [
            (&[][..], &plain, CANARY),
            (&[], &secret, ""),
            (&[&*in_url], &plain, ""),
            (&[&*in_url], &secret, CANARY),
        ] {
            let output = lockkeeper(&server)
                .env("LOCKKEEPER_URL", url)
                .env("LOCKKEEPER_PASSWORD", password)
                .args([command, options, &["job", "--", "sh", "-c", "env | grep LOCKKEEPER"]].concat())
                .output()
                .unwrap();

            assert_eq!(code(&output), 0, "{output:?}");
            let printed = stdout(&output);
            assert!(printed.contains(&format!("LOCKKEEPER_URL={plain}\n")), "{printed}");
            assert!(!printed.contains(CANARY), "{printed}");
            assert!(!printed.contains("LOCKKEEPER_PASSWORD"), "{printed}");
        }
    }
}

/// Otherwise a nested `lockkeeper run` would lock on another server than the lock's other users.
#[test(wire)]
fn a_url_with_a_password_does_not_replace_the_commands_url() {
    let server = RedisServer::builder().password("canary").start();
    let option = format!("--url=redis://:canary@{}/", server.address());

    for inherited in [Some("redis://127.0.0.1:1/"), None] {
        let output = lockkeeper(&server)
            .env_remove("LOCKKEEPER_URL")
            .envs(inherited.map(|url| ("LOCKKEEPER_URL", url)))
            .args(["run", &option, "job", "--", "env"])
            .output()
            .unwrap();

        assert_eq!(code(&output), 0, "{output:?}");
        let printed = stdout(&output);
        let url = printed.lines().find_map(|line| line.strip_prefix("LOCKKEEPER_URL="));
        assert_eq!(url, inherited);
        assert!(!printed.contains(&server.address().to_string()), "{printed}");
    }
}

/// A login without a colon is a user name, which the command may need. It could also be a misplaced password.
#[test(wire)]
fn a_login_without_a_colon_is_inherited_but_not_printed() {
    let server = RedisServer::builder().user("canary", "on >first ~* &* +@all").start();
    let url = format!("redis://canary@{}", server.address());

    let output = lockkeeper(&server)
        .env("LOCKKEEPER_URL", &url)
        .env("LOCKKEEPER_PASSWORD", "first")
        .args(["run", "-v", "job", "--", "printenv", "LOCKKEEPER_URL"])
        .output()
        .unwrap();

    assert_eq!(stdout(&output).trim(), url, "{output:?}");
    assert!(!stderr(&output).contains("canary"), "{output:?}");
}

/// Control and bidirectional characters, which a terminal would interpret.
const STRANGE: &str = "\u{1b}[2J\u{9b}2J\u{202e}gnp.exe\u{7f}";

/// Starts a server that answers each request with an error that contains [`STRANGE`]. Returns its URL.
fn start_hostile_server() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}/", listener.local_addr().unwrap());

    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || answer_with_errors(&stream));
        }
    });
    url
}

fn answer_with_errors(mut stream: &std::net::TcpStream) {
    let response = format!("-ERR {STRANGE}\r\n");
    let mut lines = BufReader::new(stream).split(b'\n').map_while(Result::ok);

    // Each request begins with the number of its parts.
    while lines.any(|line| line.starts_with(b"*")) {
        if stream.write_all(response.as_bytes()).is_err() {
            break;
        }
    }
}

/// Asserts that the output has none of the special characters of [`STRANGE`], and returns it as text.
#[track_caller]
fn assert_escaped(bytes: &[u8]) -> String {
    let text = String::from_utf8(bytes.to_vec()).unwrap();
    let hidden = ['\u{1b}', '\u{7f}', '\u{9b}', '\u{202e}'];
    assert!(!text.contains(hidden), "{text:?}");
    text
}

#[test(wire)]
fn server_data_cannot_control_the_terminal() {
    let url = start_hostile_server();
    let server = RedisServer::start();

    // The server's error is printed, but escaped.
    for words in [
        &["show", "x"][..],
        &["ls"],
        &["doctor"],
        &["scripts", "load"],
        &["run", "--wait", "0", "x", "--", "true"],
    ] {
        let output = lockkeeper(&server)
            .env("LOCKKEEPER_URL", &url)
            .args(words)
            .output()
            .unwrap();
        assert!(assert_escaped(&output.stderr).contains("gnp.exe"), "{output:?}");
    }

    // Names are escaped too, in text and in JSON. The parsed JSON value is unchanged.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let keeper = runtime.block_on(Keeper::connect(&server.url())).unwrap();
    let _guard = runtime.block_on(keeper.mutex(STRANGE).lock()).unwrap();
    for words in [
        &["show", "--json", STRANGE][..],
        &["show", STRANGE],
        &["ls"],
        &["ls", "--json"],
    ] {
        let output = run(&server, words);
        let text = assert_escaped(&output.stdout);
        assert!(text.contains("gnp.exe"), "{text}");
        if words.contains(&"--json") {
            let printed: Value = serde_json::from_str(text.trim()).unwrap();
            assert_eq!(printed["name"], STRANGE);
        }
    }

    // So is an argument that a usage error quotes.
    let usage = run(&server, &["run", "--wait", STRANGE, "x", "--", "true"]);
    assert_eq!(code(&usage), exit::USAGE);
    assert_escaped(&usage.stderr);
}
