//! The helper process that becomes the user's command. This is the child's side of `launch.rs`.
//!
//! The guardian starts the CLI's own executable in this mode, and passes it two pipes. The helper waits for the
//! command's environment variables on the first pipe, the *gate*. Then it replaces itself with the command by `exec`.
//! If that fails, it reports the error to the supervisor on the second pipe.

use super::ended::Termination;
use super::helper::number;
use super::pipes::{self, Report};
use crate::exit::Exit;
use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Signal as RawSignal, getppid, set_parent_process_death_signal};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// Prepares this process, waits until the gate opens, and executes the command. Returns only on failure.
pub(super) fn become_command(words: &[OsString]) -> ExitCode {
    match prepare(words) {
        Ok(Prepared {
            report,
            variables,
            command: [program, arguments @ ..],
        }) => {
            let problem = Command::new(program).args(arguments).envs(variables).exec();
            // The supervisor prints the error, because a write to standard error could block while the lock is held.
            let _ = Report::Ended(Termination::NotStarted(problem)).send(report);
            Exit::NotExecutable.into()
        }
        Ok(_) | Err(_) => Exit::Failure.into(),
    }
}

struct Prepared<'a> {
    report: File,
    variables: Vec<(OsString, OsString)>,
    command: &'a [OsString],
}

fn prepare(words: &[OsString]) -> io::Result<Prepared<'_>> {
    let [parent, gate, report, blocked, command @ ..] = words else {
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
    let variables = read_variables(gate)?;
    // Unblock last, so that a pending signal does not interrupt the preparation.
    unblock(blocked)?;
    Ok(Prepared {
        report,
        variables,
        command,
    })
}

/// Reads the command's variables from the gate, and so blocks until the supervisor sends them.
///
/// An empty name ends the list. If the pipe closes before that, this fails, and the command does not run.
fn read_variables(gate: impl Read) -> io::Result<Vec<(OsString, OsString)>> {
    let (mut words, mut variables) = (BufReader::new(gate).split(0), Vec::new());
    let mut next = || words.next().ok_or(ErrorKind::UnexpectedEof)?.map(OsString::from_vec);
    loop {
        let name = next()?;
        if name.is_empty() {
            return Ok(variables);
        }
        variables.push((name, next()?));
    }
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
