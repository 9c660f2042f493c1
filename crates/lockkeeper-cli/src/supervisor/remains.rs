//! How the guardian finds and kills a command's processes without the supervisor's help.
//!
//! When the supervisor dies, its children get another parent, so they cannot be found as its descendants. Instead, a
//! process counts as the command's if it is in the command's process group, or has inherited the command's *tracking
//! variable* in its environment. The descendants of such a process count too.

use super::process::{Identity, Process, trees};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::collections::HashSet;

/// The name and value of the variable that identifies the descendants of the main process `main`.
///
/// The name differs between runs. So if the command itself calls `lockkeeper run`, its processes carry both variables.
pub(super) fn tracking_variable(main: Identity) -> (String, String) {
    (format!("LOCKKEEPER_RUN_{}", main.id), main.started.to_string())
}

/// Kills the processes of the command whose main process is or was `main`, in `session`.
pub(super) fn kill_all(main: Identity, session: Pid) {
    let (name, value) = tracking_variable(main);
    let variable = format!("{name}={value}");
    let mut killed = HashSet::new();
    loop {
        // Search before killing, because the children of a dead process get another parent and could then be missed.
        let processes = Process::all();
        // Once the command's group is empty, its id can be reused.
        let is_reused = processes.iter().any(|process| {
            process.identity.id == main.id && process.identity != main
                || process.group == main.id && process.session != session
        });
        let found = trees(processes, |process| {
            !is_reused && process.group == main.id
                || process.identity.started >= main.started && process.has_variable(&variable)
        });
        if !is_reused {
            let _ = killpg(main.id, Signal::SIGKILL);
        }
        let count = killed.len();
        for process in found.iter().filter(|process| killed.insert(process.identity)) {
            process.signal(Signal::SIGKILL);
        }
        // A process may have forked between the search and its signal, so search again until no new process appears.
        if killed.len() == count {
            return;
        }
    }
}
