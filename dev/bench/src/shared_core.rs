//! Pins the clients and the server to one CPU core.
//!
//! The time of a round trip then measures their work. On separate cores, it would include waking an idle core.

use std::process::Command;

/// Restores the processes' cores when dropped.
#[derive(Debug)]
pub(crate) struct SharedCore {
    processes: Vec<u32>,
    allowed: String,
}

impl SharedCore {
    /// Prints a note and returns `None` on a system without `taskset`.
    pub(crate) fn confine(processes: Vec<u32>) -> Option<Self> {
        let shared = Self::try_confine(processes);
        if shared.is_none() {
            eprintln!("measuring on all cores instead of one, because `taskset` is unavailable");
        }
        shared
    }

    fn try_confine(processes: Vec<u32>) -> Option<Self> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let allowed = status
            .lines()
            .find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?
            .trim();

        let shared = Self {
            processes,
            allowed: allowed.to_owned(),
        };
        shared.run_on(allowed.rsplit(['-', ',']).next()?).then_some(shared)
    }

    fn run_on(&self, cores: &str) -> bool {
        let mut has_moved_all = true;
        for &process in &self.processes {
            has_moved_all &= move_to(cores, process);
        }
        has_moved_all
    }
}

/// Returns whether the process now runs on `cores`.
fn move_to(cores: &str, process: u32) -> bool {
    // `taskset` fails if a thread exits meanwhile.
    for _ in 0..3 {
        let output = Command::new("taskset")
            .args(["-apc", cores, &process.to_string()])
            .output();
        if output.is_ok_and(|output| output.status.success()) {
            return true;
        }
    }
    false
}

impl Drop for SharedCore {
    fn drop(&mut self) {
        self.run_on(&self.allowed);
    }
}
