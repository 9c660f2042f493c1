//! Starts the command's process, but delays its `exec` until the lock is held and supervision is in place.
//!
//! This is the supervisor's side. `child.rs` is the code that runs in the new process.

use super::process::{Identity, Process};
use super::{helper, inherited, remains, signals::Signals};
use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getpid, kill_process, waitid};
use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;

/// A process that leads its own group and waits to execute the command.
///
/// The process waits for the command's environment variables on a pipe, the *gate*. Sending them opens the gate. If the
/// pipe closes before all of them have arrived, the process exits without running the command.
#[derive(Debug)]
pub(super) struct Launch {
    group: Pid,
    identity: Identity,
    gate: Option<PipeWriter>,
    /// The pipe on which the process sends the error number if its `exec` fails.
    report: PipeReader,
}

impl Launch {
    pub(super) fn start(words: &[OsString], signals: &Signals) -> io::Result<Self> {
        let (gate_end, gate) = io::pipe()?;
        let (report, report_end) = io::pipe()?;
        let child = helper::command(helper::CHILD)
            .arg(inherited::lend(&gate_end)?.to_string())
            .arg(inherited::lend(&report_end)?.to_string())
            .arg(getpid().as_raw_nonzero().to_string())
            .arg(listed(signals.added()))
            .args(words)
            .process_group(0)
            .spawn()?;
        // The supervisor uses `waitid` with the process id, because `Child::wait` does not report stops.
        let group = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let group = group.ok_or_else(|| io::Error::other("invalid process id"))?;
        let process = Process::read(nix::unistd::Pid::from_raw(group.as_raw_nonzero().get()));
        let process = process.ok_or_else(|| io::Error::other("cannot find the command's process in /proc"))?;
        Ok(Self {
            group,
            identity: process.identity,
            gate: Some(gate),
            report,
        })
    }

    /// The process, whose id is also that of its group.
    pub(super) fn identity(&self) -> Identity {
        self.identity
    }

    /// Selects the process for `waitid`.
    pub(super) fn leader(&self) -> WaitId<'static> {
        WaitId::Pid(self.group)
    }

    /// Selects the members of its group for `waitid`.
    pub(super) fn members(&self) -> WaitId<'static> {
        WaitId::Pgid(Some(self.group))
    }

    /// Whether the process has neither exited nor been stopped.
    pub(super) fn is_waiting(&self) -> io::Result<bool> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(self.group), options)?.is_none())
    }

    /// Lets the process execute the command, by sending it the environment variables.
    ///
    /// Each name and each value ends with a NUL byte, and an empty name ends the list.
    pub(super) fn open_gate(&mut self, environment: &[(OsString, OsString)]) -> io::Result<()> {
        let (name, value) = remains::tracking_variable(self.identity);
        let tracking_variable = (name.into(), value.into());
        let mut message = Vec::new();
        for word in environment
            .iter()
            .chain([&tracking_variable])
            .flat_map(|(name, value)| [name, value])
        {
            if word.as_bytes().contains(&0) {
                return Err(io::Error::other("a variable for the command contains a NUL byte"));
            }
            message.extend([word.as_bytes(), &[0]].concat());
        }
        message.push(0);
        match self.gate.take() {
            Some(mut gate) => gate.write_all(&message),
            None => Ok(()),
        }
    }

    /// Cancels the launch before the gate is opened, and waits for the process to exit.
    pub(super) fn abandon(self) -> io::Result<()> {
        kill_process(self.group, Signal::KILL)?;
        waitid(WaitId::Pid(self.group), WaitIdOptions::EXITED)?;
        Ok(())
    }

    /// The error of `exec`, or `None` if it succeeded. Call this after the process has exited.
    pub(super) fn exec_error(&mut self) -> Option<io::Error> {
        let mut number = [0; 4];
        self.report.read_exact(&mut number).ok()?;
        Some(io::Error::from_raw_os_error(i32::from_ne_bytes(number)))
    }
}

fn listed(signals: &SigSet) -> String {
    let numbers: Vec<_> = signals.iter().map(|signal| (signal as i32).to_string()).collect();
    numbers.join(",")
}
