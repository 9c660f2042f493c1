//! A command exits with 0, and leaves processes behind. The lock stays for its work, but not for its daemons.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, MARGIN_MS, Running};
use super::processes::{is_running, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Writes its id to the file `$1`, and logs signals. It ends when the file `$1.go` appears or its folder is removed.
const WORKER: &str = r#"
for name in TERM USR1 USR2; do trap "echo $name >>$1.signals" $name; done
echo $$ >$1
while [ -e $1 ] && [ ! -e $1.go ]; do sleep 0.02; done
"#;

const EXPLANATION: &str = "holding the lock until its background work has exited";

fn launcher() -> Launcher {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    std::fs::write(launcher.path("worker"), WORKER).expect("written");
    launcher
}

/// Waits until the supervisor says that it waits. Returns the id of the worker that has the file `work`.
fn wait_for_explanation(launcher: &Launcher) -> i32 {
    wait_for("the explanation", || launcher.read("stderr").contains(EXPLANATION));
    launcher.wait_for_processes("work")[0]
}

fn assert_ends_with_the_work(launcher: &Launcher, running: Running) {
    let work = wait_for_explanation(launcher);
    launcher.touch("work.go");
    assert_eq!(running.wait_for_exit_code(), Some(0));

    assert!(!is_running(work), "two holders");
    assert_eq!(launcher.read("work.signals"), "");
    assert_eq!(launcher.read("stderr").matches(EXPLANATION).count(), 1);
}

#[test]
fn background_work_keeps_the_lock() {
    for script in ["sh worker work &", "(sh worker work &)", "timeout 300 sh worker work &"] {
        let launcher = launcher();
        assert_ends_with_the_work(&launcher, launcher.script(script));
    }
}

#[test]
fn work_that_has_only_inherited_an_ignored_sighup_keeps_the_lock() {
    let launcher = launcher();
    let running = launcher.start_through(&["env", "--ignore-signal=HUP"], &["sh", "-c", "sh worker work &"]);
    assert_ends_with_the_work(&launcher, running);
}

#[test]
fn a_daemon_is_let_go() {
    for script in [
        "setsid sh worker daemon &",
        "nohup sh worker daemon &",
        "(sleep 0.1; exec setsid sh worker daemon) &",
        "(sleep 0.1; nohup sh worker daemon &) &",
    ] {
        let launcher = launcher();
        assert_eq!(launcher.script(script).wait_for_exit_code(), Some(0));
        assert!(is_running(launcher.wait_for_processes("daemon")[0]), "{script}");
    }
}

#[test]
fn a_daemon_beside_the_work_is_neither_awaited_nor_signalled() {
    let launcher = launcher();
    let running =
        launcher.script("setsid sh worker daemon & while [ ! -s daemon ]; do sleep 0.01; done; sh worker work &");
    let work = wait_for_explanation(&launcher);
    let daemon = launcher.wait_for_processes("daemon")[0];
    let explanation = launcher.read("stderr");
    assert!(
        explanation.contains(&format!("too: process {work} (sh);")),
        "{explanation}"
    );

    running.signal(Signal::SIGUSR1);
    wait_for("the signal", || launcher.read("work.signals") == "USR1\n");
    running.signal(Signal::SIGTERM);
    wait_for("the request", || launcher.read("work.signals") == "USR1\nTERM\n");
    launcher.touch("work.go");
    assert_eq!(running.wait_for_exit_code(), Some(0));

    kill(Pid::from_raw(daemon), Signal::SIGUSR2).expect("signalled");
    wait_for("only that signal", || launcher.read("daemon.signals") == "USR2\n");
}

#[test]
fn a_stop_request_reaches_the_work_and_is_recorded() {
    let launcher = launcher();
    let running = launcher.script("sh worker work &");
    wait_for_explanation(&launcher);

    running.signal(Signal::SIGTERM);
    wait_for("the signal", || launcher.read("work.signals") == "TERM\n");
    launcher.touch("work.go");
    assert_eq!(running.wait_for_exit_code(), Some(0));
    assert!(launcher.was_asked_to_end());
}

#[test]
fn a_loss_ends_the_work() {
    let launcher = launcher();
    let running = launcher.script("sh worker work &");
    let work = wait_for_explanation(&launcher);

    launcher.lose_lock();
    assert_eq!(running.wait_for_exit_code(), Some(exit::LOST));
    assert!(!is_running(work), "two holders");
}
