//! Tests the CLI when its standard error is a full pipe, as happens when the reader of its log has stalled.

use std::io::{PipeReader, Write, pipe};

use lockkeeper_testkit::RedisServer;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::fs::{OFlags, fcntl_setfl};

use super::fixture::{Background, Program, lockkeeper, show, wait_for};
use crate::exit;

/// Starts the CLI. Every write to its standard error blocks for as long as the returned reader exists.
fn start(server: &RedisServer, options: &str, command: &[&str]) -> (Program, PipeReader) {
    let (reader, mut writer) = pipe().unwrap();

    // Fill the pipe. The flag is cleared again, so that the CLI's writes block instead of failing.
    fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
    while writer.write(&[0; 4_096]).is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).unwrap();

    let mut program = lockkeeper(server);
    program.args(options.split(' ')).arg("--").args(command);
    program.current_dir(server.folder()).stderr(writer);
    (Program(program.spawn().unwrap()), reader)
}

fn wait_for_exit_code(mut program: Program) -> Option<i32> {
    wait_for("the exit", || program.0.try_wait().unwrap().is_some());
    program.0.wait().unwrap().code()
}

fn terminate(program: Program) -> Option<i32> {
    kill(Pid::from_raw(program.0.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
    wait_for_exit_code(program)
}

#[test(wire)]
fn a_leader_resigns_and_obeys_sigterm() {
    let server = RedisServer::start();
    // The command fails in the first term, which the CLI reports on standard error. It keeps running in the second.
    // `mkdir` succeeds only once, and `2>&-` keeps its later error out of the full pipe.
    let script = "mkdir first 2>&- && exit 3; touch second; exec sleep 300";
    let (program, _log) = start(&server, "elect job", &["sh", "-c", script]);

    wait_for("the second term", || server.folder().join("second").exists());

    assert_eq!(terminate(program), Some(exit::BY_SIGTERM));
    assert_eq!(show(&server, "job")["state"], "free");
}

#[test(wire)]
fn a_run_releases_and_exits() {
    let server = RedisServer::start();

    // Both runs write to standard error: the first an error, and the second the messages of `--verbose`.
    for (options, command, code) in [
        ("run job", "no-such-command", exit::NOT_FOUND),
        ("run --verbose job", "false", 1),
    ] {
        let (program, _log) = start(&server, options, &[command]);
        assert_eq!(wait_for_exit_code(program), Some(code));
        assert_eq!(show(&server, "job")["state"], "free");
    }
}

#[test(wire)]
fn a_run_that_finds_the_lock_busy_exits() {
    let server = RedisServer::start();
    let _holder = Background::start(&server, &[], "job").wait_for_start();
    let (program, _log) = start(&server, "run --wait 0 job", &["true"]);
    assert_eq!(wait_for_exit_code(program), Some(exit::NOT_ACQUIRED));
}
