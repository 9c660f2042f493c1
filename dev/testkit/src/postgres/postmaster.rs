//! The processes of a running server.

use std::fs;
use std::path::Path;
use std::process::Child;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::signal;
use crate::watchdog::Watchdog;

/// Dropping it ends all processes at once. They write nothing more, so the next start is a recovery from a crash.
#[derive(Debug)]
pub(super) struct Postmaster {
    pub(super) child: Child,
    /// The server's own children that are stopped. They cannot exit, so their pids are not reused.
    frozen: Vec<Pid>,
    watchdog: Option<Watchdog>,
}

impl Postmaster {
    /// Unlike `SIGKILL`, this signal also ends the server's children, and frees its shared memory.
    const CRASH: Signal = Signal::SIGQUIT;

    pub(super) fn watched(child: Child, folder: &Path) -> Self {
        let watchdog = Watchdog::with_signal(&child, Some(folder), Self::CRASH).expect("a shell");
        Self {
            child,
            frozen: Vec::new(),
            watchdog: Some(watchdog),
        }
    }

    pub(super) fn freeze(&mut self) {
        signal::freeze(&self.child);

        for process in fs::read_dir("/proc").expect("Linux lists its processes").flatten() {
            let stat = fs::read_to_string(process.path().join("stat")).unwrap_or_default();
            // The parent follows the name and the state.
            let parent = stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(1));
            if parent == Some(&self.child.id().to_string())
                && let Ok(pid) = process.file_name().to_string_lossy().parse()
            {
                self.freeze_child(pid);
            }
        }
    }

    pub(super) fn freeze_child(&mut self, pid: i32) {
        let pid = Pid::from_raw(pid);
        kill(pid, Signal::SIGSTOP).expect("a signal to our server's child");
        signal::wait_for_state(pid, "stopped", |state| matches!(state, 'T' | 'Z'));
        self.frozen.push(pid);
    }

    pub(super) fn thaw(&mut self) {
        for pid in self.frozen.drain(..) {
            let _ = kill(pid, Signal::SIGCONT);
        }
        signal::thaw(&self.child);
    }
}

impl Drop for Postmaster {
    fn drop(&mut self) {
        if let Some(pid) = signal::own_pid(&self.child) {
            let _ = kill(pid, Self::CRASH);
            for frozen in self.frozen.drain(..) {
                let _ = kill(frozen, Signal::SIGKILL);
            }
            let _ = kill(pid, Signal::SIGCONT);
        }

        self.watchdog = None;
        let _ = self.child.wait();
    }
}
