//! Tests how the supervisor handles the signals that it receives.

use super::exit;
use super::launcher::{LONG_LEASE, Launcher, MARGIN_MS, text};
use super::processes::{is_reaped, is_stopped, wait_for};
use nix::sys::signal::Signal;

const ALL: [Signal; 8] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGWINCH,
];

#[test]
fn signals_are_forwarded() {
    for signal in ALL {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let name = signal.as_str().strip_prefix("SIG").expect("a name");
        let running = launcher.script(&format!(
            "trap 'echo got-{name}; exit 9' {name}; echo >ready; while :; do sleep 0.02; done"
        ));
        launcher.wait_for_file("ready");

        running.signal(signal);
        let output = running.wait_for_output();
        assert_eq!(text(&output.stdout), format!("got-{name}\n"));
        assert_eq!(output.status.code(), Some(9));
    }
}

#[test]
fn a_service_stops_its_own_workers() {
    // On SIGTERM, the service kills its worker and records the worker's status. That status would be the one of SIGTERM
    // if the supervisor had signalled the worker first.
    const SERVICE: &str = "sleep 300 & trap 'kill -KILL $!; wait $!; echo $? >worker; exit' TERM; echo >ready; wait";
    for script in ["exec sh service", "sh service; exit"] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        std::fs::write(launcher.path("service"), SERVICE).expect("written");
        let running = launcher.script(script);
        launcher.wait_for_file("ready");

        running.signal(Signal::SIGTERM);
        running.wait_for_output();
        assert_eq!(launcher.read("worker"), format!("{}\n", exit::BY_SIGKILL), "{script}");
    }
}

#[test]
fn a_command_ended_by_a_signal_is_128_and_its_number() {
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGUSR1] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let running = launcher.script("echo >ready; exec sleep 300");
        launcher.wait_for_file("ready");

        running.signal(signal);
        assert_eq!(running.wait_for_exit_code(), Some(exit::by_signal(signal)));
    }

    assert_eq!(
        Launcher::new(LONG_LEASE, MARGIN_MS)
            .script("kill -KILL $$")
            .wait_for_exit_code(),
        Some(exit::BY_SIGKILL)
    );
}

#[test]
fn a_signal_ends_the_wait_for_the_lock() {
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGUSR1] {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        launcher.make_lock_busy();
        let running = launcher.script("echo >started");
        launcher.wait_for_busy_attempt();

        running.signal(signal);
        assert_eq!(running.wait_for_exit_code(), Some(exit::by_signal(signal)));
        assert!(!launcher.path("started").exists(), "the command ran without the lock");
    }
}

/// A script that runs `nohup lockkeeper .. &` leaves these signals ignored.
const IGNORED: [Signal; 3] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT];
const IGNORING: [&str; 2] = ["env", "--ignore-signal=HUP,INT,QUIT"];

#[test]
fn an_ignored_signal_does_not_end_the_wait() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    launcher.make_lock_busy();
    let running = launcher.start_through(&IGNORING, &["true"]);
    launcher.wait_for_busy_attempt();

    for signal in IGNORED {
        running.signal(signal);
    }
    // The kernel delivers the lower numbers first, so those would decide the exit code if they were not ignored.
    running.signal(Signal::SIGTERM);
    assert_eq!(running.wait_for_exit_code(), Some(exit::BY_SIGTERM));
}

#[test]
fn an_ignored_signal_reaches_a_command_that_handles_it() {
    for signal in IGNORED {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let script = format!(
            "trap 'exit 0' {}; echo >ready; while :; do sleep 0.02; done",
            signal as i32
        );
        let running = launcher.start_through(&IGNORING, &["env", "--default-signal", "sh", "-c", &script]);
        launcher.wait_for_file("ready");

        running.signal(signal);
        assert_eq!(running.wait_for_exit_code(), Some(0));

        // SIGINT and SIGQUIT still count as requests to stop. An ignored SIGHUP does not.
        assert_eq!(launcher.was_asked_to_end(), signal != Signal::SIGHUP, "{signal}");
    }
}

#[test]
fn a_signal_that_the_command_ignores_too_changes_nothing() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let script = "trap 'exit 0' USR1; echo >ready; while :; do sleep 0.02; done";
    let running = launcher.start_through(&IGNORING, &["sh", "-c", script]);
    launcher.wait_for_file("ready");

    for signal in IGNORED {
        running.signal(signal);
    }
    // Signals are handled in order, so this one comes last.
    running.signal(Signal::SIGUSR1);
    assert_eq!(running.wait_for_exit_code(), Some(0));
    assert!(!launcher.was_asked_to_end());
}

/// After a signal to the whole group, the supervisor may be too late to see whether the command ignored it.
#[test]
fn an_ignored_interrupt_counts_if_the_command_has_exited_first() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let mut running = launcher.start_through(&IGNORING, &["sh", "-c", "echo $$ >ready; read line"]);
    let command = launcher.wait_for_processes("ready")[0];

    running.signal(Signal::SIGSTOP);
    wait_for("the stop", || is_stopped(running.number()));
    running.signal(Signal::SIGINT);
    running.type_in("go\n");
    wait_for("the command's end", || is_reaped(command));

    running.signal(Signal::SIGCONT);
    assert_eq!(running.wait_for_exit_code(), Some(0));
    assert!(launcher.was_asked_to_end());
}

#[test]
fn a_suspended_command_is_resumed_for_a_stop_request() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let running = launcher.script("trap 'exit 6' TERM; echo $$ >ready; kill -STOP $$");
    let command = launcher.wait_for_processes("ready")[0];
    wait_for("the stop", || is_stopped(command));

    running.signal(Signal::SIGTERM);
    assert_eq!(running.wait_for_exit_code(), Some(6));
}
