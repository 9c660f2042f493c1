//! The lock covers every process that the command starts, whatever its group or session.
//!
//! The command's *main process* starts a *worker*, which logs stop signals instead of exiting. The supervisor
//! must not exit while the worker runs, because the lock would then have two holders.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, Lease, MARGIN_MS, Running};
use super::processes::{guardian, is_reaped, is_running, is_stopped, wait_for};
use super::screen::{INTERRUPT, SUSPEND, Screen};
use lockkeeper_testkit::shell_quoted;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::time::{Duration, Instant};

/// The worker logs HUP, INT and TERM in the file `signals`.
///
/// It stops only when the file `go` appears or its folder is removed.
const WORKER: &str = r#"
for name in HUP INT TERM; do trap "echo $name >>signals" $name; done
echo $$ >worker
while [ -e worker ] && [ ! -e go ]; do sleep 0.02; done
"#;

/// Starts the worker in a session of its own, as `su` does.
///
/// A shell's `&` makes it ignore SIGINT, which `env --default-signal` undoes so that it can trap that signal.
const IN_SESSION: &str = "setsid env --default-signal=INT sh work &";
/// Starts it as an orphan, as a daemon does.
const AS_ORPHAN: &str = "(setsid env --default-signal=INT sh work &);";
/// Starts it as an orphan with a new environment, as after `su -`.
const WITHOUT_VARIABLES: &str = "(setsid env -i /bin/sh work &);";
/// Starts it below a process that leads another group.
const UNDER_TIMEOUT: &str = "timeout 300 sh work &";

/// A script that starts the worker, and then exits with the code that is typed in.
fn script(launcher: &Launcher, start: &str) -> String {
    std::fs::write(launcher.path("work"), WORKER).expect("written");
    format!("echo $$ >main; {start} read code; exit $code")
}

/// Returns the ids of the main process and of the worker.
fn wait_for_both(launcher: &Launcher) -> (i32, i32) {
    (
        launcher.wait_for_processes("main")[0],
        launcher.wait_for_processes("worker")[0],
    )
}

/// Starts a supervisor. Returns it with the ids of the main process and of the worker.
fn start(launcher: &Launcher, how: &str) -> (Running, i32, i32) {
    let running = launcher.script(&script(launcher, how));
    let (main, worker) = wait_for_both(launcher);
    (running, main, worker)
}

fn signal(process: i32, signal: Signal) {
    kill(Pid::from_raw(process), signal).expect("signalled");
}

fn wait_for_signals(launcher: &Launcher, names: &str) {
    wait_for(names, || launcher.read("signals") == names);
}

#[test]
fn each_stop_signal_reaches_a_worker_once_and_it_is_awaited() {
    for how in [IN_SESSION, AS_ORPHAN] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let (running, main, worker) = start(&launcher, how);

        running.signal(Signal::SIGTERM);
        wait_for_signals(&launcher, "TERM\n");
        wait_for("the end of the main process", || is_reaped(main));

        // A stopped worker logs the next signal only if the supervisor also resumes it.
        signal(worker, Signal::SIGSTOP);
        wait_for("the stop", || is_stopped(worker));
        running.signal(Signal::SIGINT);
        wait_for_signals(&launcher, "TERM\nINT\n");

        launcher.touch("go");
        assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGTERM));
        assert!(!is_running(worker), "two holders");
        assert_eq!(launcher.read("signals"), "TERM\nINT\n");
    }
}

#[test]
fn after_a_loss_none_remains() {
    // The last one keeps starting processes while it is being killed.
    let forking = "setsid sh -c 'trap \"\" TERM; sh work & while [ -e work ]; do sleep 9 & kill -9 $!; done' &";
    for how in [IN_SESSION, AS_ORPHAN, UNDER_TIMEOUT, forking] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let (running, _, worker) = start(&launcher, how);

        launcher.lose_lock();
        assert_eq!(running.wait_for_exit_code(), Some(exit::LOST));
        assert!(!is_running(worker), "two holders: {how}");
    }
}

#[test]
fn a_worker_is_stopped_if_the_main_process_fails() {
    // The main process dies of a signal, or with `None` exits with the code 3.
    for ending in [Some(Signal::SIGKILL), Some(Signal::SIGTERM), None] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let (mut running, main, worker) = start(&launcher, IN_SESSION);

        match ending {
            Some(ending) => signal(main, ending),
            None => running.type_in("3\n"),
        }
        wait_for_signals(&launcher, "TERM\n");

        launcher.touch("go");
        assert_eq!(running.wait_for_exit_code(), Some(ending.map_or(3, exit::by_signal)));
        let explanation = format!("stopping process {worker} (sh)");
        assert!(launcher.read("stderr").contains(&explanation));
        assert!(!is_running(worker), "two holders");
    }
}

#[test(timed)]
fn a_worker_that_outlasts_sigterm_is_killed_after_ten_seconds() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let (mut running, _, worker) = start(&launcher, IN_SESSION);

    let failed = Instant::now();
    running.type_in("3\n");

    assert_eq!(running.wait_for_exit_code(), Some(3));
    assert!(!is_running(worker), "two holders");
    assert!(failed.elapsed() >= Duration::from_secs(10), "{:?}", failed.elapsed());
    assert_eq!(launcher.read("signals"), "TERM\n");
}

#[test]
fn a_command_that_exits_with_0_on_request_leaves_no_daemon() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let (running, main, worker) = start(&launcher, &format!("trap 'exit 0' TERM; {AS_ORPHAN}"));

    running.signal(Signal::SIGTERM);
    wait_for_signals(&launcher, "TERM\n");
    wait_for("the end of the main process", || is_reaped(main));

    running.signal(Signal::SIGHUP);
    wait_for_signals(&launcher, "TERM\nHUP\n");

    launcher.touch("go");
    assert_eq!(running.wait_for_exit_code(), Some(0));
    assert!(!is_running(worker), "two holders");
}

/// A start script can leave children to the supervisor, such as the reader of its log.
#[test]
fn a_child_that_the_command_did_not_start_is_left_alone() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);

    // Here the command starts no worker. The start script does, and then becomes the supervisor through `exec`.
    let script = script(&launcher, "");
    let start_script = "env --default-signal=INT sh work & exec \"$@\"";
    let running = launcher.start_through(&["sh", "-c", start_script, "sh"], &["sh", "-c", &script]);
    let (_, stranger) = wait_for_both(&launcher);

    // Without its guardian, the supervisor itself kills the command's processes.
    signal(guardian(running.number()).expect("a guardian"), Signal::SIGKILL);
    assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGKILL));

    // The stranger is still alive to log a signal, and has logged no other.
    signal(stranger, Signal::SIGINT);
    wait_for_signals(&launcher, "INT\n");
}

#[test]
fn a_killed_supervisor_leaves_none() {
    for how in [IN_SESSION, AS_ORPHAN, UNDER_TIMEOUT, WITHOUT_VARIABLES] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let (running, _, worker) = start(&launcher, how);
        wait_for("the guardian", || guardian(running.number()).is_some());

        running.signal(Signal::SIGKILL);
        wait_for("the worker's end", || !is_running(worker));
    }
}

#[test]
fn a_killed_guardian_leaves_none() {
    for how in [IN_SESSION, UNDER_TIMEOUT, WITHOUT_VARIABLES] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let (running, _, worker) = start(&launcher, how);

        signal(guardian(running.number()).expect("a guardian"), Signal::SIGKILL);
        assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGKILL));
        assert!(!is_running(worker), "two holders: {how}");
    }
}

/// The worker's parent is a second shell. The worker becomes an orphan only when SIGTERM has ended that shell.
#[test]
fn a_process_that_is_adopted_later_gets_the_request_too() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let (running, _, _) = start(&launcher, "sh -c 'sh work; exit' &");

    running.signal(Signal::SIGTERM);
    wait_for_signals(&launcher, "TERM\n");
    launcher.touch("go");
    assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGTERM));
}

#[test(timed)]
fn a_stalled_supervisor_leaves_none() {
    let launcher = Launcher::new(Lease::Renewed(600), MARGIN_MS);
    let (running, _, worker) = start(&launcher, AS_ORPHAN);

    running.signal(Signal::SIGSTOP);
    wait_for("the worker's end", || !is_running(worker));

    running.signal(Signal::SIGCONT);
    assert_eq!(running.wait_for_exit_code(), Some(exit::LOST));
}

/// The terminal signals only the supervisor's group.
#[test]
fn the_keys_of_the_terminal_reach_a_worker() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    std::fs::write(launcher.path("script"), script(&launcher, IN_SESSION)).expect("written");
    let mut screen = Screen::shell();
    let words = launcher.shell_line(&["sh", "script"]);
    screen.command(&format!("cd {}; {words}", shell_quoted(launcher.path(""))));
    let (main, worker) = wait_for_both(&launcher);

    screen.type_keys(SUSPEND);
    screen.wait_for("Stopped");

    // The signal may catch the worker's next `sleep` before its `exec`. The worker then blocks on that stopped child,
    // without showing as stopped itself.
    wait_for("the worker's stop", || {
        is_stopped(worker) || super::processes::children(worker).into_iter().any(is_stopped)
    });

    screen.command("fg");
    wait_for("both go on", || !is_stopped(main) && !is_stopped(worker));

    screen.type_keys(INTERRUPT);
    wait_for_signals(&launcher, "INT\n");
    screen.type_keys(INTERRUPT);
    wait_for_signals(&launcher, "INT\nINT\n");

    launcher.touch("go");
    screen.assert_exit_code(exit::BY_SIGINT);
}
