//! `run` and `elect` adopt the command's orphans, and reap them.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

use lockkeeper_testkit::RedisServer;

use super::stage::{Program, lockkeeper, until};

#[test(wire)]
fn orphans_are_reaped_and_the_command_keeps_its_exit_code() {
    // Each orphan prints its id. Half of them die of a real-time signal.
    const SCRIPT: &str = "for n in $(seq 25); do (sh -c 'echo $$' &); (sh -c 'echo $$; kill -40 $$' &); done; \
                          read line; exit 7";
    let server = RedisServer::start();
    for words in [&["run", "job"][..], &["elect", "--once", "chief"]] {
        let mut command = lockkeeper(&server);
        command.args(words).args(["--", "sh", "-c", SCRIPT]);
        let mut program = Program(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let orphans = BufReader::new(program.0.stdout.take().unwrap()).lines().take(50);
        let orphans: Vec<_> = orphans.map(|id| format!("/proc/{}", id.unwrap())).collect();
        assert_eq!(orphans.len(), 50);
        until("no zombie is left", || {
            !orphans.iter().any(|orphan| Path::new(orphan).exists())
        });
        assert_eq!(program.0.wait().unwrap().code(), Some(7));
    }
}

#[test(wire)]
fn a_candidate_reaps_orphans_between_its_terms() {
    let server = RedisServer::start();
    let mut command = lockkeeper(&server);
    // The orphan exits once the command has been reaped.
    let script = "(while [ -e /proc/$$ ]; do sleep 0.02; done) & echo $!";
    command.args(["elect", "chief", "--", "sh", "-c", script]);
    let mut program = Program(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(program.0.stdout.take().unwrap()).lines();
    let orphan = format!("/proc/{}", lines.next().unwrap().unwrap());
    // No further term begins, so only the waiting candidate can reap it.
    server.freeze();
    until("the orphan is reaped", || !Path::new(&orphan).exists());
    server.thaw();
}
