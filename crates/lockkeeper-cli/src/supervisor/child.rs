//! The helper process that becomes the user's command. This is the child's side of `launch.rs`.
//!
//! The guardian starts the CLI's own executable in this mode, and passes it two pipes. The helper waits for the
//! command and its variables on the first pipe, the *gate*. Then it replaces itself with the command by `exec`. If that
//! fails, it reports the error to the supervisor on the second pipe.

use super::ended::Termination;
use super::gate;
use super::helper::number;
use super::pipes::{self, Report};
use crate::exit::Exit;
use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Signal as RawSignal, getppid, set_parent_process_death_signal};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// Prepares this process, waits until the gate opens, and executes the command. Returns only on failure.
pub(super) fn become_command(words: &[OsString]) -> ExitCode {
    let Ok((mut command, report)) = prepare(words) else {
        return Exit::Failure.into();
    };
    let problem = command.exec();
    // The supervisor prints the error, because a write to standard error could block while the lock is held.
    let _ = Report::Ended(Termination::NotStarted(problem)).send(report);
    Exit::NotExecutable.into()
}

/// Returns the command, and the pipe for reports.
fn prepare(words: &[OsString]) -> io::Result<(Command, File)> {
    let [parent, gate, report, blocked] = words else {
        return Err(io::Error::other("not started by lockkeeper"));
    };
    let gate = pipes::take(gate, File::options().read(true))?;
    let report = pipes::take(report, File::options().write(true))?;

    // If the guardian and the supervisor are killed together, the kernel still kills this one process.
    set_parent_process_death_signal(Some(RawSignal::KILL))?;
    let parent = number(parent)?;
    // The parent may have died before the call above, and then the kernel sends no signal.
    if getppid().is_none_or(|now| now.as_raw_nonzero().get() != parent) {
        return Err(io::Error::other("the parent is gone"));
    }

    let command = gate::receive(BufReader::new(gate))?;
    // Unblock last, so that a pending signal does not interrupt the preparation.
    unblock(blocked)?;
    Ok((command, report))
}

fn unblock(list: &OsStr) -> io::Result<()> {
    let mut signals = SigSet::empty();
    for word in list
        .to_str()
        .unwrap_or_default()
        .split(',')
        .filter(|word| !word.is_empty())
    {
        signals.add(Signal::try_from(number(word.as_ref())?)?);
    }
    Ok(signals.thread_unblock()?)
}
