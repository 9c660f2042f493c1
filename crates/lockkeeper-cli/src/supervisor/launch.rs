//! Starts the command's process, but delays the `exec` until supervision is in place.

use super::{helper, inherited, signals::Signals};
use nix::sys::signal::SigSet;
use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, waitid};
use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::unix::process::CommandExt;

/// A process that leads its own group and waits to execute the command.
///
/// It waits for one byte on a pipe, the *gate*. If the supervisor dies first, the pipe closes and the process exits.
#[derive(Debug)]
pub(super) struct Launch {
    group: Pid,
    gate: Option<PipeWriter>,
    report: PipeReader,
}

impl Launch {
    pub(super) fn start(
        words: &[OsString],
        environment: &[(OsString, OsString)],
        signals: &Signals,
    ) -> io::Result<Self> {
        let (gate_end, gate) = io::pipe()?;
        let (report, report_end) = io::pipe()?;
        let child = helper::command(helper::CHILD)
            .arg(inherited::lend(&gate_end)?.to_string())
            .arg(inherited::lend(&report_end)?.to_string())
            .arg(getpid().as_raw_nonzero().to_string())
            .arg(listed(signals.added()))
            .args(words)
            .envs(environment.iter().map(|(name, value)| (name, value)))
            .process_group(0)
            .spawn()?;
        // The supervisor uses `waitid` with the process id, because `Child::wait` does not report stops.
        let group = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let group = group.ok_or_else(|| io::Error::other("invalid process id"))?;
        Ok(Self {
            group,
            gate: Some(gate),
            report,
        })
    }

    /// The id of the process and of its group.
    pub(super) fn group(&self) -> Pid {
        self.group
    }

    /// Lets the process execute the command.
    pub(super) fn open_gate(&mut self) -> io::Result<()> {
        match self.gate.take() {
            Some(mut gate) => gate.write_all(&[1]),
            None => Ok(()),
        }
    }

    /// Cancels the launch before the gate is opened, and waits for the process to exit.
    pub(super) fn abandon(mut self) -> io::Result<()> {
        self.gate = None;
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
