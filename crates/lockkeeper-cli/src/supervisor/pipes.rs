//! The pipes between the supervisor and its helper processes, and their messages.
//!
//! A helper inherits its pipes, and gets their descriptor numbers as arguments. Orders and reports have a few bytes
//! each, so they always arrive whole.

use super::ended::Termination;
use super::helper;
use super::moment::Moment;
use super::process::Identity;
use nix::unistd::Pid;
use rustix::io::{FdFlags, fcntl_setfd};
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// Makes the pipe inheritable, and returns the argument for [`take`].
pub(super) fn lend(pipe: &(impl AsFd + AsRawFd)) -> io::Result<String> {
    fcntl_setfd(pipe, FdFlags::empty())?;
    Ok(pipe.as_raw_fd().to_string())
}

/// Reopens an inherited pipe with close-on-exec, and closes the inherited descriptor. Using `/proc` avoids `unsafe`.
pub(super) fn take(argument: &OsStr, options: &OpenOptions) -> io::Result<File> {
    let number = helper::number(argument)?;
    let file = options.open(format!("/proc/self/fd/{number}"))?;
    nix::unistd::close(number)?;
    Ok(file)
}

/// The messages that were waiting in a pipe.
pub(super) struct Batch<const BYTES: usize> {
    pub(super) messages: Vec<[u8; BYTES]>,
    pub(super) is_closed: bool,
}

/// Empties a non-blocking pipe.
pub(super) fn receive<const BYTES: usize>(mut pipe: impl Read) -> io::Result<Batch<BYTES>> {
    let mut bytes = Vec::new();
    let is_closed = match pipe.read_to_end(&mut bytes) {
        Ok(_) => true,
        Err(problem) if problem.kind() == ErrorKind::WouldBlock => false,
        Err(problem) => return Err(problem),
    };
    let messages = bytes.as_chunks().0.to_vec();
    Ok(Batch { messages, is_closed })
}

/// The supervisor's message to the guardian.
pub(super) enum Order {
    /// Kill the command at this moment, unless a later order moves it.
    KillAt(Moment),
    /// Never kill this daemon.
    Spare(Identity),
}

impl Order {
    pub(super) fn send(self, mut pipe: impl Write) -> io::Result<()> {
        let milliseconds = |moment: Moment| u64::try_from(moment.time_since_boot().as_millis()).unwrap_or(u64::MAX);
        let (kind, id, time) = match self {
            Self::KillAt(moment) => (b"kill", 0, milliseconds(moment)),
            Self::Spare(daemon) => (b"keep", daemon.id.as_raw(), daemon.started),
        };
        pipe.write_all(&[&kind[..], &id.to_ne_bytes(), &time.to_ne_bytes()].concat())
    }

    pub(super) fn decode(message: [u8; 16]) -> Option<Self> {
        let (kind, numbers) = message.split_first_chunk()?;
        let id = Pid::from_raw(i32::from_ne_bytes(*numbers.first_chunk()?));
        let time = u64::from_ne_bytes(*numbers.last_chunk()?);
        Some(match kind {
            b"kill" => Self::KillAt(Moment::since_boot(Duration::from_millis(time))),
            b"keep" => Self::Spare(Identity { id, started: time }),
            _ => return None,
        })
    }
}

/// A helper's message to the supervisor about the main process.
pub(super) enum Report {
    /// The process exists, and the guardian is ready.
    Started(Pid),
    /// If its `exec` fails, the process reports that itself, before the guardian reports its exit.
    Ended(Termination),
    /// The guardian is killing the command, because its deadline was not extended in time.
    DeadlinePassed,
}

impl Report {
    pub(super) fn send(self, mut pipe: impl Write) -> io::Result<()> {
        let (kind, number) = match self {
            Self::Started(id) => (b"proc", id.as_raw()),
            Self::Ended(Termination::Exited(code)) => (b"exit", code.into()),
            Self::Ended(Termination::Signalled(signal)) => (b"kill", signal),
            Self::Ended(Termination::NotStarted(problem)) => (b"fail", problem.raw_os_error().unwrap_or(0)),
            Self::DeadlinePassed => (b"late", 0),
        };
        pipe.write_all([*kind, number.to_ne_bytes()].as_flattened())
    }

    pub(super) fn decode(message: [u8; 8]) -> Option<Self> {
        let number = i32::from_ne_bytes(*message.last_chunk()?);
        Some(match message.first_chunk()? {
            b"proc" => Self::Started(Pid::from_raw(number)),
            b"exit" => Self::Ended(Termination::Exited(number.try_into().ok()?)),
            b"kill" => Self::Ended(Termination::Signalled(number)),
            b"fail" => Self::Ended(Termination::NotStarted(io::Error::from_raw_os_error(number))),
            b"late" => Self::DeadlinePassed,
            _ => return None,
        })
    }
}
