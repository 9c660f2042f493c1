//! Tests what happens to the command when SIGKILL ends the supervisor.
//!
//! The *guardian* is the supervisor's helper process and the command's parent. It kills the command's processes if the
//! supervisor cannot. One test suspends the guardian instead.

use super::launcher::{LONG_LEASE, Launcher, MARGIN_MS, Running};
use super::processes::{children, guardian, is_running, parent, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A shell, its child `sleep`, and a second shell with a `sleep` of its own. All ignore SIGTERM, SIGHUP and SIGINT.
/// The file `ready` gets the ids of the two shells and of the last `sleep`.
const FAMILY: &str = "trap '' TERM HUP INT; sleep 300 & sh -c 'sleep 300 & echo $! >deep; wait' & \
                      while [ ! -s deep ]; do sleep 0.01; done; echo $$ $! $(cat deep) >ready; wait";

fn start_family(launcher: &Launcher) -> (Running, Vec<i32>) {
    let running = launcher.script(FAMILY);
    let processes = launcher.wait_for_processes("ready");
    assert_eq!(processes.len(), 3);

    let supervisor = running.number();
    wait_for("the guardian", || guardian(supervisor).is_some());
    (running, processes)
}

fn wait_for_end(processes: &[i32]) {
    wait_for("the family's end", || {
        !processes.iter().any(|process| is_running(*process))
    });
}

#[test]
fn a_killed_supervisor_leaves_neither_child_nor_grandchild() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let (running, processes) = start_family(&launcher);
    let guardian = guardian(running.number()).expect("a guardian");

    running.signal(Signal::SIGKILL);
    wait_for_end(&processes);
    wait_for("the guardian's end", || !is_running(guardian));
}

#[test]
fn a_supervisor_killed_with_its_group_leaves_nothing() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);

    // `setsid` forks if it already leads a group, so the script reports the guardian's process id.
    let script = format!("echo $PPID >guardian; {FAMILY}");
    let _running = launcher.start_through(&["setsid", "--wait"], &["sh", "-c", &script]);
    let processes = launcher.wait_for_processes("ready");
    let supervisor = parent(launcher.wait_for_processes("guardian")[0]);
    wait_for("the guardian", || guardian(supervisor).is_some());

    // A negative id stands for the process group.
    kill(Pid::from_raw(-supervisor), Signal::SIGKILL).expect("killed");
    wait_for_end(&processes);
}

/// `pkill` searches the name of each process, and `pkill -f` its arguments.
#[test]
fn a_kill_by_name_spares_the_guardian() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    let (running, processes) = start_family(&launcher);

    let guardian = guardian(running.number()).expect("a guardian");
    for file in ["comm", "cmdline"] {
        let shown = std::fs::read_to_string(format!("/proc/{guardian}/{file}")).expect("a process");
        assert!(!shown.contains("lockkeeper"), "{shown:?}");
        assert!(!shown.contains("sleep"), "{shown:?}");
    }

    // A kill by name would hit the command and the supervisor. The guardian must then end the other processes.
    kill(Pid::from_raw(processes[0]), Signal::SIGKILL).expect("killed");
    running.signal(Signal::SIGKILL);
    wait_for_end(&processes);
}

#[test]
fn a_suspended_guardian_does_not_keep_the_lock() {
    let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
    assert_eq!(
        launcher.script("kill -STOP $PPID; exit 6").wait_for_exit_code(),
        Some(6)
    );
}

#[test]
fn a_supervisor_killed_at_any_moment_of_the_start_leaves_nothing() {
    for microseconds in (0..40).map(|step| step * 250) {
        let launcher = Launcher::new(LONG_LEASE, MARGIN_MS);
        let running = launcher.script("echo $$ >began; sleep 300 & echo $! >grandchild; wait");
        let supervisor = running.number();

        // This sleep varies the moment of the kill during startup.
        std::thread::sleep(std::time::Duration::from_micros(microseconds));
        let seen = children(supervisor);
        running.signal(Signal::SIGKILL);
        wait_for_end(&seen);
        drop(running);

        for name in ["began", "grandchild"] {
            let written = launcher.read(name);
            let processes: Vec<_> = written
                .split_whitespace()
                .filter_map(|word| word.parse().ok())
                .collect();
            wait_for_end(&processes);
        }
    }
}
