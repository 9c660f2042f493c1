//! Reads processes from `/proc`, and signals them safely.
//!
//! The kernel reuses the id of a process that has exited, so a signal to a remembered id could hit an unrelated
//! process. This module therefore identifies a process by its id together with its start time.

use crate::output::print_error;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::io::Errno;
use rustix::process::{PidfdFlags, Signal as RawSignal, pidfd_open, pidfd_send_signal};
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
    name: String,
    state: char,
    /// One bit for each signal.
    ignored: u64,
    caught: u64,
}

const fn bit_of(signal: Signal) -> u64 {
    1 << (signal as i32 - 1)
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
        let parent = Pid::from_raw(fields.next()?.parse().ok()?);
        let started = fields.nth(17)?.parse().ok()?;
        let ignored = fields.nth(10)?.parse().ok()?;
        let caught = fields.next()?.parse().ok()?;
        Some(Self {
            identity: Identity { id, started },
            parent,
            name: name.to_owned(),
            state,
            ignored,
            caught,
        })
    }

    /// Reads a process that is known to exist. If it is hidden, as a setuid program may be, only its id is real.
    pub(super) fn read_or_hidden(id: Pid) -> Self {
        Self::read(id).unwrap_or_else(|| Self {
            identity: Identity { id, started: 0 },
            parent: Pid::from_raw(0),
            name: "hidden".to_owned(),
            state: '?',
            ignored: 0,
            caught: 0,
        })
    }

    /// All visible processes, zombies included.
    pub(super) fn all() -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        ids.map(Pid::from_raw).filter_map(Self::read).collect()
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.state == 'T'
    }

    pub(super) fn is_zombie(&self) -> bool {
        matches!(self.state, 'Z' | 'X')
    }

    /// Whether the process runs as another user, so that the CLI has no permission to signal it.
    pub(super) fn is_unsignallable(&self) -> bool {
        !self.is_zombie() && kill(self.identity.id, None) == Err(nix::Error::EPERM)
    }

    pub(super) fn ignores(&self, signal: Signal) -> bool {
        self.ignored & bit_of(signal) != 0
    }

    pub(super) fn catches(&self, signal: Signal) -> bool {
        self.caught & bit_of(signal) != 0
    }

    /// Lets a suspended process handle the signals that it was sent.
    pub(super) fn resume_if_suspended(&self) {
        if self.is_suspended() {
            self.signal(Signal::SIGCONT);
        }
    }

    /// Sends the signal, or prints why that is not permitted.
    pub(super) fn signal_or_warn(&self, signal: Signal) {
        if self.is_unsignallable() {
            print_error(format_args!(
                "cannot send {signal} to process {self}: it runs as another user"
            ));
        } else {
            self.signal(signal);
        }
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
        if Self::read_or_hidden(id).identity != self.identity {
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

/// Names processes for a message, as in `processes 7 (sh), 8 (sleep)`. Returns `None` if there are none.
pub(super) fn named<'a>(processes: impl Iterator<Item = &'a Process>) -> Option<String> {
    const MAX_NAMED: usize = 10;
    let names: Vec<_> = processes.map(Process::to_string).collect();
    match names.len() {
        0 => None,
        1 => Some(format!("process {}", names[0])),
        2..=MAX_NAMED => Some(format!("processes {}", names.join(", "))),
        count => Some(format!("{count} processes, such as {}", names[..MAX_NAMED].join(", "))),
    }
}
