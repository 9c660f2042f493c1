//! `run` and `elect` adopt the command's orphans, and reap them.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

use lockkeeper_testkit::{Need, RedisServer, needs};

use super::fixture::{Program, code, lockkeeper, preloadable, stderr, stdout, wait_for};
use crate::exit;

#[test(wire)]
fn orphans_are_reaped_and_the_command_keeps_its_exit_code() {
    // Each of the 25 rounds starts two orphans, which print their ids. The second dies of the real-time signal 40.
    // The script then waits until its input is closed.
    const SCRIPT: &str = "for n in $(seq 25); do (sh -c 'echo $$' &); (sh -c 'echo $$; kill -40 $$' &); done; \
                          read line; exit 7";
    let server = RedisServer::start();

    for words in [&["run", "job"][..], &["elect", "--once", "--quiet", "chief"]] {
        let mut command = lockkeeper(&server);
        command.args(words).args(["--", "sh", "-c", SCRIPT]);
        command.stderr(Stdio::null());
        let mut program = Program(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());

        let orphans = BufReader::new(program.0.stdout.take().unwrap()).lines().take(50);
        let orphans: Vec<_> = orphans.map(|id| format!("/proc/{}", id.unwrap())).collect();
        assert_eq!(orphans.len(), 50);

        wait_for("no zombie is left", || {
            !orphans.iter().any(|orphan| Path::new(orphan).exists())
        });

        // `wait` closes the input.
        assert_eq!(program.0.wait().unwrap().code(), Some(7));
    }
}

#[test(wire)]
fn only_a_successful_run_leaves_a_daemon() {
    let server = RedisServer::start();
    // The daemon exits when the server's folder is removed.
    let daemon = "while [ -e \"$1\" ]; do sleep 0.05; done";

    // The columns are the CLI's arguments, the command's exit code, and whether the daemon survives.
    for (words, code, survives) in [
        ("run job", 0, true),
        ("run job", 3, false),
        ("elect --once chief", 0, false),
    ] {
        // The command starts the daemon without its output, prints the daemon's id, and exits.
        let script = format!("(trap '' HUP; {daemon}) >&- 2>&- & echo $!; exit {code}");
        let mut command = lockkeeper(&server);
        command.args(words.split(' ')).args(["--shell", "--", &script]);
        let output = command.arg(server.folder()).output().unwrap();

        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let daemon = format!("/proc/{}", stdout(&output).trim());
        assert_eq!(Path::new(&daemon).exists(), survives, "{words}, exit code {code}");
    }
}

#[test(wire)]
fn verbose_names_the_daemons_that_were_let_go() {
    let server = RedisServer::start();
    let script = "setsid sh -c 'while [ -e \"$0\" ]; do sleep 0.05; done' \"$1\" >&- 2>&- & echo $!";

    for verbosity in [None, Some("--verbose")] {
        let mut command = lockkeeper(&server);
        command
            .arg("run")
            .args(verbosity)
            .args(["job", "--shell", "--", script]);
        let output = command.arg(server.folder()).output().unwrap();

        let named = format!("without the lock: process {} (", stdout(&output).trim());
        assert_eq!(stderr(&output).contains(&named), verbosity.is_some(), "{output:?}");
    }
}

#[test(stores)]
fn a_system_that_cannot_adopt_orphans_is_explained() {
    needs!(Need::CCompiler);
    let server = RedisServer::start();
    let mut command = lockkeeper(&server);
    command.env("LD_PRELOAD", preloadable(&server, "no_subreaper"));

    let output = command.args(["run", "job", "--", "true"]).output().unwrap();

    assert_eq!(code(&output), exit::FAILURE, "{output:?}");
    assert!(stderr(&output).contains("PR_SET_CHILD_SUBREAPER"), "{output:?}");
}
