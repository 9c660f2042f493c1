//! A kubeconfig's login program, as far as it depends on the CLI's terminal, output and exit.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tempfile::TempDir;

use super::assert_contains;
use super::kubernetes::write_kubeconfig;
use crate::commands::fixture::{Program, wait_for};
use crate::console::fixture::{TIMEOUT, text};
use crate::terminal::Terminal;

/// The CLI in a session of its own, so that the terminal of the tests does not matter.
///
/// `wrapper` follows `setsid`. The login program is `script`, which gets `argument` as `$0`.
fn cli_with_login(folder: &TempDir, wrapper: &[&str], script: &str, argument: &Path) -> Command {
    let exec = json!({ "command": "sh", "args": ["-c", script, argument] });
    let mut command = Command::new("setsid");
    command.args(wrapper).arg(env!("CARGO_BIN_EXE_lockkeeper"));
    command.env("LOCKKEEPER_URL", "kubernetes://?context=a");
    command.env("KUBECONFIG", write_kubeconfig(folder, &json!({ "exec": exec })));
    command
}

fn named_pipe(folder: &TempDir) -> PathBuf {
    let pipe = folder.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    pipe
}

/// This is how a program shows the address at which to log in, and why it has failed.
#[test(wire = [r#"echo '{"status": {}}'"#, "exit 3"])]
fn the_messages_of_a_login_program_are_passed_on(end: &'static str) {
    let folder = TempDir::new().unwrap();
    let script = format!("echo log in first >&2; {end}");
    let mut command = cli_with_login(&folder, &[], &script, folder.path());

    let output = command.args(["show", "janitor"]).output().unwrap();

    assert!(!output.status.success());
    assert_contains(&text(&output.stderr), "log in first\n");
}

/// AWS asks for an MFA code like this.
#[test(wire = ["</dev/null", "</dev/zero", "</dev/tty"])]
async fn a_login_program_can_ask_on_the_terminal_whatever_the_input_is(redirection: &'static str) {
    let folder = TempDir::new().unwrap();
    let answer = folder.path().join("answer");
    let script = r#"printf 'MFA code: ' >/dev/tty; read -r code </dev/tty; echo "$code" >"$0"; echo '{"status": {}}'"#;
    let redirect = format!(r#"exec "$@" {redirection}"#);
    let mut command = cli_with_login(&folder, &["--ctty", "sh", "-c", &redirect, "sh"], script, &answer);
    let terminal = Terminal::open();
    command.args(["show", "janitor"]);
    command.stdin(terminal.device()).stderr(Stdio::null());
    let _cli = Program(command.spawn().unwrap());

    terminal.wait_for_text("MFA code: ").await;
    terminal.keyboard().write_all(b"123456\n").unwrap();

    wait_for("the code", || fs::read(&answer).is_ok_and(|code| code == b"123456\n"));
}

/// Without a terminal, the program's children end too. With one, only the program does.
#[test(timed = [(false, false), (true, false), (false, true), (true, true)])]
async fn a_login_program_does_not_outlive_elect(case: (bool, bool)) {
    let (is_killed, has_terminal) = case;
    let folder = TempDir::new().unwrap();
    let pipe = named_pipe(&folder);
    let terminal = Terminal::open();
    let (wrapper, script): (&[_], _) = if has_terminal {
        // The end of the session sends SIGHUP, which must not be what ends the program.
        (&["--ctty"], r#"trap '' HUP; sleep 1; exec sleep 100 >"$0""#)
    } else {
        (&[], r#"sleep 1; (exec sleep 100 >"$0"); true"#)
    };
    let mut command = cli_with_login(&folder, wrapper, script, &pipe);
    command
        .args(["elect", "janitor", "--", "true"])
        .stdin(terminal.device());
    let elect = Program(command.spawn().unwrap());
    let mut of_program = File::open(pipe).unwrap();
    let began = Instant::now();

    let signal = if is_killed { Signal::SIGKILL } else { Signal::SIGTERM };
    kill(Pid::from_raw(elect.0.id().cast_signed()), signal).unwrap();

    io::copy(&mut of_program, &mut io::sink()).unwrap();
    assert!(began.elapsed() < TIMEOUT);
}
