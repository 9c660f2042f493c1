//! Tests a supervised shell script that has started a service. A signal ends the script at once, but the service needs
//! time to stop. The lock must stay held until the service has ended too.
//!
//! The supervisor starts its guardian, which starts the script, which starts the service. Two rules apply:
//!
//! - Unless the script has succeeded undisturbed, the supervisor waits for the processes that it has left.
//! - Some signals, such as SIGTERM and SIGINT, are also a *request to stop*. The supervisor records that, because the
//!   run of a job then does not count as done, even if the command exits with 0.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, MARGIN_MS, Running};
use super::processes::{is_reaped, is_running, is_stopped, parent, wait_for};
use super::screen::{INTERRUPT, Screen};
use lockkeeper_testkit::shell_quoted;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The service logs the signals that it gets, and stops only when the file `go` appears or its folder is removed.
/// The file `ready` gets the ids of its parent and of itself.
const SERVICE: &str = r#"
for name in HUP INT TERM USR1 USR2; do trap "echo $name >>signals" $name; done
echo $PPID $$ >ready
while [ -e ready ] && [ ! -e go ]; do sleep 0.02; done
"#;

/// Starts the service. Shells differ in whether they outlast SIGINT, so the script then replaces itself with `sleep`.
const SCRIPT: &str = "env --default-signal=INT sh service & exec sleep 300";

/// Starts the script, and returns the ids of the script and of the service.
fn start(launcher: &Launcher) -> (Running, i32, i32) {
    std::fs::write(launcher.path("service"), SERVICE).expect("written");
    let running = launcher.script(SCRIPT);
    let processes = launcher.wait_for_processes("ready");
    wait_for_sleep(processes[0]);
    (running, processes[0], processes[1])
}

fn wait_for_sleep(process: i32) {
    let name = || std::fs::read_to_string(format!("/proc/{process}/comm"));
    wait_for("the start of sleep", || name().is_ok_and(|name| name == "sleep\n"));
}

/// Asserts that the supervisor still runs, and so holds the lock: a SIGUSR2 that is sent to it reaches the service.
fn assert_supervised(launcher: &Launcher, running: &Running) {
    wait_for("a signal forwarded to the service", || {
        // The signal is lost if the supervisor has not yet learned of the script's end.
        running.signal(Signal::SIGUSR2);
        launcher.read("signals").contains("USR2")
    });
}

#[test]
fn the_lock_is_held_until_the_service_has_ended() {
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGUSR1] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let (running, script, service) = start(&launcher);

        running.signal(signal);
        wait_for("the script's end", || is_reaped(script));
        assert_supervised(&launcher, &running);

        launcher.touch("go");
        assert_eq!(running.wait_for_exit_code(), Some(128 + signal as i32));
        assert!(!is_running(service), "the service has outlived the lock");
    }
}

/// A service manager signals all processes, so the script may have exited before the supervisor reads its own signal.
#[test]
fn the_service_is_awaited_even_if_the_script_has_exited_before_the_signal_is_read() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let (running, script, _) = start(&launcher);

    running.signal(Signal::SIGSTOP);
    wait_for("the stop", || is_stopped(running.number()));
    running.signal(Signal::SIGTERM);
    kill(Pid::from_raw(script), Signal::SIGKILL).expect("killed");
    wait_for("the script's end", || !is_running(script));

    running.signal(Signal::SIGCONT);
    wait_for("the script is reaped", || is_reaped(script));
    assert_supervised(&launcher, &running);

    launcher.touch("go");
    assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGKILL));
}

#[test]
fn the_wait_is_explained_and_a_second_signal_does_not_end_it() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let (running, script, service) = start(&launcher);

    running.signal(Signal::SIGTERM);
    wait_for("the script's end", || is_reaped(script));
    running.signal(Signal::SIGINT);
    wait_for("the second signal", || launcher.read("signals").contains("INT"));

    let named = format!("{service} (sh)");
    wait_for("the explanation", || launcher.read("stderr").contains(&named));
    assert_supervised(&launcher, &running);

    launcher.touch("go");
    assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGTERM));
}

#[test]
fn a_loss_during_the_wait_kills_the_service() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let (running, script, service) = start(&launcher);

    running.signal(Signal::SIGTERM);
    wait_for("the script's end", || is_reaped(script));

    launcher.lose_lock();
    assert_eq!(running.wait_for_exit_code(), Some(exit::LOST));
    wait_for("the service's end", || !is_running(service));
}

/// The terminal sends the SIGINT of Ctrl-C to three processes:
///
/// - The script dies of it.
/// - The service logs it and keeps running. It must get no further signal from the supervisor.
/// - A leftover `sleep` ignores it, so the supervisor must end that process with SIGTERM.
#[test]
fn the_interrupt_key_is_not_repeated_and_sigterm_replaces_it_where_it_is_ignored() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    std::fs::write(launcher.path("service"), SERVICE).expect("written");
    // A shell starts its background processes with SIGINT ignored.
    std::fs::write(
        launcher.path("script"),
        format!("sleep 300 & echo $! >leftover; {SCRIPT}"),
    )
    .expect("written");

    let mut screen = Screen::shell();
    let words = launcher.shell_line(&["sh", "script"]);
    screen.command(&format!("cd {}; {words}", shell_quoted(launcher.path(""))));

    let leftover = launcher.wait_for_processes("leftover")[0];
    let script = launcher.wait_for_processes("ready")[0];
    wait_for_sleep(script);
    wait_for_sleep(leftover);

    screen.type_keys(INTERRUPT);
    wait_for("the leftover's end", || !is_running(leftover));
    // The supervisor explains that it still waits for the service.
    screen.wait_for("holding the lock");

    launcher.touch("go");
    screen.assert_exit_code(exit::BY_SIGINT);
    assert_eq!(launcher.read("signals"), "INT\n");
}

/// The supervisor and the script start with SIGINT ignored, and only the service handles it. Ctrl-C ends none of them,
/// but the supervisor must still record it as a request to stop.
#[test]
fn an_ignored_interrupt_key_counts_if_it_reaches_a_service_that_handles_it() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    std::fs::write(launcher.path("service"), SERVICE).expect("written");
    std::fs::write(launcher.path("script"), "env --default-signal=INT sh service; exit").expect("written");

    let mut screen = Screen::shell();
    let words = launcher.shell_line(&["sh", "script"]);
    screen.command(&format!(
        "cd {}; env --ignore-signal=INT {words}",
        shell_quoted(launcher.path(""))
    ));
    let script = launcher.wait_for_processes("ready")[0];

    screen.type_keys(INTERRUPT);
    launcher.wait_for_file("signals");

    // SIGUSR1 ends the script. It is no request to stop, so only the key can make `was_asked_to_end` true.
    let guardian = parent(script);
    let supervisor = parent(guardian);
    kill(Pid::from_raw(supervisor), Signal::SIGUSR1).expect("signalled");
    wait_for("the script's end", || is_reaped(script));

    launcher.touch("go");
    screen.assert_exit_code(exit::by_signal(Signal::SIGUSR1));
    assert!(launcher.was_asked_to_end());
}

#[test(timed)]
fn a_log_reader_has_time_for_its_last_lines() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);

    // The script's output goes to a second process, which writes it to the log 50 ms after the script's end.
    let script = "exec > >(read line; sleep 0.05; echo $line >log); echo last; exit 3";
    assert_eq!(launcher.start(&["bash", "-c", script]).wait_for_exit_code(), Some(3));
    assert_in_time!(launcher.read("log") == "last\n", "the reader was stopped too early");
}
