//! A command exits with 0, and leaves processes behind. The lock stays for its work, but not for its daemons.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, MARGIN_MS, Running};
use super::processes::{guardian, is_running, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Writes its id to the file `$1`, and logs signals. It ends when the file `$1.go` appears or its folder is removed.
const WORKER: &str = r#"
for name in TERM USR1 USR2; do trap "echo $name >>$1.signals" $name; done
echo $$ >$1
while [ -e $1 ] && [ ! -e $1.go ]; do sleep 0.02; done
"#;

/// Starts the worker `daemon` in a session of its own, with the worker `child` below it, and then the worker `work`.
const DAEMON_AND_WORK: &str = "setsid sh -c 'sh worker child & exec sh worker daemon' & \
                               until [ -s daemon ] && [ -s child ]; do sleep 0.01; done; sh worker work &";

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

/// Asserts that the worker with this file still runs, and has had no signal.
fn assert_untouched(launcher: &Launcher, file: &str) {
    let worker = launcher.wait_for_processes(file)[0];
    assert!(is_running(worker), "the {file} has ended");

    kill(Pid::from_raw(worker), Signal::SIGUSR2).expect("signalled");
    assert_eq!(launcher.wait_for_file(&format!("{file}.signals")), "USR2\n");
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
    let running = launcher.script(DAEMON_AND_WORK);
    let work = wait_for_explanation(&launcher);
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
    assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGTERM));

    assert_untouched(&launcher, "daemon");
}

/// The work would die of such a signal, and the run would still count as a success.
#[test(model = [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGALRM])]
fn a_signal_that_is_no_stop_request_reaches_only_work_that_handles_it(signal: Signal) {
    let launcher = launcher();
    let script = format!(
        "sh -c 'echo $$ >work; until [ -e go ]; do sleep 0.02; done; echo >finished' & \
         sh -c 'trap \"echo >go\" {}; echo >ready; until [ -e go ]; do sleep 0.02; done' &",
        signal as i32
    );
    let running = launcher.script(&script);
    wait_for_explanation(&launcher);
    wait_for("the handler", || launcher.path("ready").exists());

    running.signal(signal);

    assert_eq!(running.wait_for_exit_code(), Some(0));
    assert!(launcher.path("finished").exists());
}

/// The work survives SIGTERM, so each of these ends in SIGKILL, from the supervisor or from the guardian.
#[derive(Clone, Copy, Debug)]
enum Abort {
    Loss,
    KilledSupervisor,
    KilledGuardian,
}

#[test(model = [Abort::Loss, Abort::KilledSupervisor, Abort::KilledGuardian])]
fn a_daemon_and_its_child_are_spared_when_the_work_is_killed(abort: Abort) {
    let launcher = launcher();
    let running = launcher.script(DAEMON_AND_WORK);
    let work = wait_for_explanation(&launcher);
    let guardian = guardian(running.number()).expect("a guardian");

    match abort {
        Abort::Loss => launcher.lose_lock(),
        Abort::KilledSupervisor => running.signal(Signal::SIGKILL),
        Abort::KilledGuardian => kill(Pid::from_raw(guardian), Signal::SIGKILL).expect("signalled"),
    }
    running.wait_for_output();
    wait_for("the guardian's end", || !is_running(guardian));

    assert!(!is_running(work), "two holders");
    assert_untouched(&launcher, "daemon");
    assert_untouched(&launcher, "child");
}

#[test]
fn setsid_before_the_command_lets_go_of_all_that_it_starts() {
    let waiting = launcher();
    let _running = waiting.script("sh worker work &");
    wait_for_explanation(&waiting);
    assert!(waiting.read("stderr").contains("put setsid -w before COMMAND"));

    let launcher = launcher();
    let running = launcher.start(&["setsid", "-w", "sh", "-c", "sh worker helper &"]);
    assert_eq!(running.wait_for_exit_code(), Some(0));
    assert_untouched(&launcher, "helper");
}

#[test]
fn a_stop_request_reaches_the_work_and_is_recorded() {
    let launcher = launcher();
    let running = launcher.script("sh worker work &");
    wait_for_explanation(&launcher);

    running.signal(Signal::SIGTERM);
    wait_for("the signal", || launcher.read("work.signals") == "TERM\n");
    launcher.touch("work.go");
    assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGTERM));
    assert!(launcher.was_asked_to_end());
}

#[test(model = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT])]
fn each_signal_that_aborts_the_work_decides_the_exit_code(signal: Signal) {
    let launcher = launcher();
    let running = launcher.script("sh worker work &");
    wait_for_explanation(&launcher);

    running.signal(signal);
    launcher.touch("work.go");
    assert_eq!(running.wait_for_exit_code(), Some(exit::by_signal(signal)));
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
