//! Sends signals, only ever to children of this process.

use std::process::Child;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// How long a process may take to stop or to run again after the signal.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The pid of an unreaped child, which the system cannot have reused.
pub(crate) fn own_pid(child: &Child) -> Option<Pid> {
    (!has_ended(child)).then(|| Pid::from_raw(i32::try_from(child.id()).expect("a pid fits 31 bits")))
}

/// Sends `SIGTERM` and thaws the child so that it can exit. Does nothing if it has exited.
pub(crate) fn terminate(child: &Child) {
    if let Some(pid) = own_pid(child) {
        // If the child exits between the two signals, it is our zombie and the second is harmless.
        kill(pid, Signal::SIGTERM).expect("a signal to our own child");
        kill(pid, Signal::SIGCONT).expect("a signal to our own child");
    }
}

/// Sends `SIGSTOP` and waits until the child has stopped.
pub(crate) fn freeze(child: &Child) {
    let pid = own_pid(child).expect("only a running process can be frozen");
    kill(pid, Signal::SIGSTOP).expect("a signal to our own child");
    wait_for_state(pid, "stopped", |state| state == 'T');
}

/// Sends `SIGCONT` and waits until the child has resumed.
pub(crate) fn thaw(child: &Child) {
    let pid = own_pid(child).expect("only a living process can be thawed");
    kill(pid, Signal::SIGCONT).expect("a signal to our own child");
    wait_for_state(pid, "running", |state| state != 'T');
}

pub(crate) fn wait_for_state(pid: Pid, wanted: &str, reached: impl Fn(char) -> bool) {
    let start = Instant::now();
    loop {
        // Without /proc, assume that the signal took effect.
        let Some(states) = thread_states(pid) else {
            return;
        };
        if states.iter().all(|state| reached(*state)) {
            return;
        }

        assert!(
            start.elapsed() < TIMEOUT,
            "process {pid} is not {wanted} after {TIMEOUT:?}: {states:?}"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The state letters of all threads: a signal reaches them one after the other.
fn thread_states(pid: Pid) -> Option<Vec<char>> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    let states = threads
        .filter_map(Result::ok)
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok())
        // The name is in brackets and may hold anything; the state follows the last bracket.
        .filter_map(|stat| stat.rsplit_once(") ")?.1.chars().next())
        .collect();
    Some(states)
}

/// Whether the child has exited. Does not reap it, so its pid stays reserved.
pub(crate) fn has_ended(child: &Child) -> bool {
    use rustix::process::{WaitId, WaitIdOptions, waitid};
    let Some(pid) = rustix::process::Pid::from_raw(i32::try_from(child.id()).expect("a pid fits 31 bits")) else {
        return true;
    };
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    // An error means that there is no such child any more.
    waitid(WaitId::Pid(pid), options).map_or(true, |status| status.is_some())
}
