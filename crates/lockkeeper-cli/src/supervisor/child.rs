//! The helper process that becomes the user's command. This is the child's side of `launch.rs`.
//!
//! The supervisor starts the CLI's own executable in this mode, and passes it two pipes. The helper waits for the
//! command's environment variables on the first pipe, the *gate*. Then it replaces itself with the command by `exec`.
//! If that fails, it writes the error number to the second pipe, the *report*.

use super::inherited;
use crate::exit::Exit;
use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Signal as RawSignal, getppid, set_parent_process_death_signal};
use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// Prepares this process, waits until the gate opens, and executes the command. Returns only on failure.
pub(super) fn become_command(words: &[OsString]) -> ExitCode {
    match prepare(words) {
        Ok(Prepared {
            mut report,
            variables,
            command: [program, arguments @ ..],
        }) => {
            let problem = Command::new(program).args(arguments).envs(variables).exec();
            // The parent prints the error, because a write to standard error could block while the lock is held. This
            // write fails only if the parent is gone.
            let _ = report.write_all(&problem.raw_os_error().unwrap_or(0).to_ne_bytes());
            Exit::NotExecutable.into()
        }
        Ok(_) | Err(_) => Exit::Failure.into(),
    }
}

struct Prepared<'a> {
    report: std::fs::File,
    variables: Vec<(OsString, OsString)>,
    command: &'a [OsString],
}

fn prepare(words: &[OsString]) -> io::Result<Prepared<'_>> {
    let [gate, report, parent, blocked, command @ ..] = words else {
        return Err(io::Error::other("not started by lockkeeper"));
    };
    let gate = inherited::take(number(gate)?, false)?;
    let report = inherited::take(number(report)?, true)?;
    // The kernel kills this one process if the parent dies. The guardian covers its descendants.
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

fn number(word: &OsStr) -> io::Result<i32> {
    let number = word.to_str().and_then(|text| text.parse().ok());
    number.ok_or_else(|| io::Error::from(ErrorKind::InvalidInput))
}
