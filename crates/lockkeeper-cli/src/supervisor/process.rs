//! Reads processes from `/proc`, and signals them safely.
//!
//! The kernel reuses the id of a process that has exited, so a signal to a remembered id could hit an unrelated
//! process. This module therefore identifies a process by its id together with its start time.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::io::Errno;
use rustix::process::{PidfdFlags, Signal as RawSignal, pidfd_open, pidfd_send_signal};
use std::collections::HashMap;
use std::{fmt, fs};

/// Identifies a process uniquely. The kernel reuses an id, but not within the same clock tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Identity {
    pub(super) id: Pid,
    /// The start time, in clock ticks since boot.
    pub(super) started: u64,
}

/// A process at the moment when it was read.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) identity: Identity,
    pub(super) parent: Pid,
    pub(super) group: Pid,
    pub(super) session: Pid,
    name: String,
    state: char,
}

impl Process {
    /// Returns `None` if the process is gone, or if `/proc` is mounted with `hidepid` and hides it.
    pub(super) fn read(id: Pid) -> Option<Self> {
        // A process chooses its name, which may be any bytes.
        let line = fs::read(format!("/proc/{id}/stat")).ok()?;
        let line = String::from_utf8_lossy(&line);
        let (name, rest) = line.split_once('(')?.1.rsplit_once(')')?;
        let mut fields = rest.split_ascii_whitespace();
        let state = fields.next()?.chars().next()?;
        let mut next_id = || fields.next()?.parse().ok().map(Pid::from_raw);
        let (parent, group, session) = (next_id()?, next_id()?, next_id()?);
        let started = fields.nth(15)?.parse().ok()?;
        Some(Self {
            identity: Identity { id, started },
            parent,
            group,
            session,
            name: name.to_owned(),
            state,
        })
    }

    /// All visible processes, zombies included.
    pub(super) fn all() -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        ids.map(Pid::from_raw).filter_map(Self::read).collect()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state == 'T'
    }

    pub(super) fn is_zombie(&self) -> bool {
        matches!(self.state, 'Z' | 'X')
    }

    /// Whether the process runs as another user, so that the CLI has no permission to signal it.
    pub(super) fn is_unsignallable(&self) -> bool {
        !self.is_zombie() && kill(self.identity.id, None) == Err(nix::Error::EPERM)
    }

    /// Whether the process was started with this `NAME=value` in its environment.
    pub(super) fn has_variable(&self, variable: &str) -> bool {
        let environment = fs::read(format!("/proc/{}/environ", self.identity.id)).unwrap_or_default();
        environment
            .split(|byte| *byte == 0)
            .any(|entry| entry == variable.as_bytes())
    }

    /// Sends the signal, unless the process is gone or may not be signalled.
    pub(super) fn signal(&self, signal: Signal) {
        let id = self.identity.id;
        let (Some(raw_id), Some(raw_signal)) = (
            rustix::process::Pid::from_raw(id.as_raw()),
            RawSignal::from_named_raw(signal as i32),
        ) else {
            return;
        };
        // A pidfd always refers to the process that had the id when it was opened. So if the identity still matches
        // after opening, the signal cannot reach another process.
        let descriptor = pidfd_open(raw_id, PidfdFlags::empty());
        if Self::read(id).is_none_or(|now| now.identity != self.identity) {
            return;
        }
        // Linux before 5.3 has no pidfds, and some containers forbid them.
        if let Err(Errno::NOSYS | Errno::PERM | Errno::MFILE | Errno::NFILE) =
            descriptor.and_then(|descriptor| pidfd_send_signal(descriptor, raw_signal))
        {
            let _ = kill(id, signal);
        }
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.identity.id, self.name)
    }
}

/// Selects the roots and all their descendants. Each process comes after the parent through which it was found.
pub(super) fn trees(processes: Vec<Process>, is_root: impl Fn(&Process) -> bool) -> Vec<Process> {
    let (mut found, others): (Vec<_>, Vec<_>) = processes.into_iter().partition(is_root);
    let mut children_of = HashMap::<Pid, Vec<Process>>::new();
    for process in others {
        children_of.entry(process.parent).or_default().push(process);
    }
    let mut next = 0;
    while let Some(parent) = found.get(next).map(|process| process.identity) {
        let children = children_of.remove(&parent.id).unwrap_or_default().into_iter();
        // A process that is older than its supposed parent is the child of an earlier process with the same id.
        found.extend(children.filter(|child| child.identity.started >= parent.started));
        next += 1;
    }
    found
}

/// Names processes for a message, as in `processes 7 (sh), 8 (sleep)`. Returns `None` if there are none.
pub(super) fn named<'a>(processes: impl Iterator<Item = &'a Process>) -> Option<String> {
    const MAX_NAMED: usize = 10;
    let names = Vec::from_iter(processes.map(Process::to_string));
    match names.len() {
        0 => None,
        1 => Some(format!("process {}", names[0])),
        2..=MAX_NAMED => Some(format!("processes {}", names.join(", "))),
        count => Some(format!("{count} processes, such as {}", names[..MAX_NAMED].join(", "))),
    }
}
