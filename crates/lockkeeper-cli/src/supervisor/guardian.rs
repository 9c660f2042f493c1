//! The guardian: a small process that kills the command's processes if the supervisor cannot.
//!
//! If the supervisor is killed or frozen, the lock expires, and the command would keep running without it. So the
//! supervisor sends the guardian a deadline through a pipe, and extends it after each renewal. The guardian kills the
//! command when that deadline passes, or when the pipe closes because the supervisor has died.
//!
//! The kernel's parent-death signal is not enough, because it reaches only the main process and not its children.

use super::alarm::{self, Alarm};
use super::process::Identity;
use super::{helper, moment::Moment, remains};
use crate::exit::Exit;
use nix::sys::signal::SigSet;
use nix::unistd::{Pid, getsid, setsid};
use rustix::fs::{OFlags, fcntl_setfl};
use std::ffi::OsString;
use std::io::{self, ErrorKind, PipeWriter, Read, Write};
use std::process::{Child, ExitCode, Stdio};
use std::time::Duration;

/// How many guardians are started in total, if they keep being killed.
const MAX_STARTS: u32 = 5;

/// The supervisor's handle to the guardian process.
#[derive(Debug)]
pub(super) struct Guardian {
    command: Identity,
    process: Child,
    deadlines: PipeWriter,
    sent_deadline: Option<Moment>,
    starts_left: u32,
}

impl Guardian {
    pub(super) fn start(command: Identity) -> io::Result<Self> {
        let (process, deadlines) = spawn(command)?;
        Ok(Self {
            command,
            process,
            deadlines,
            sent_deadline: None,
            starts_left: MAX_STARTS,
        })
    }

    /// The guardian's process id, or `None` if it has died and no restarts are left.
    pub(super) fn id(&self) -> Option<Pid> {
        (self.starts_left > 0).then(|| Pid::from_raw(self.process.id().cast_signed()))
    }

    /// Sets the moment at which the guardian kills the command.
    pub(super) fn set_deadline(&mut self, kill_at: Moment) {
        if self.sent_deadline == Some(kill_at) {
            return;
        }
        let milliseconds = u64::try_from(kill_at.time_since_boot().as_millis()).unwrap_or(u64::MAX);
        // The write fails if the guardian has died (`check` replaces it), or has stalled and its pipe is full. The next
        // call retries.
        let written = self.deadlines.write_all(&milliseconds.to_ne_bytes());
        self.sent_deadline = written.is_ok().then_some(kill_at);
    }

    /// Restarts the guardian if it has died. Returns `false` once no restarts are left.
    pub(super) fn check(&mut self) -> io::Result<bool> {
        if self.starts_left == 0 || self.process.try_wait()?.is_none() {
            return Ok(self.starts_left > 0);
        }
        self.starts_left -= 1;
        if self.starts_left > 0 {
            (self.process, self.deadlines) = spawn(self.command)?;
            self.sent_deadline = None;
        }
        Ok(self.starts_left > 0)
    }

    /// Ends the guardian, which then kills nothing.
    pub(super) fn dismiss(mut self) -> io::Result<()> {
        // Use SIGKILL rather than closing the pipe. The guardian may be suspended, and it would take a closed pipe to
        // mean that the supervisor has died.
        self.process.kill()?;
        self.process.wait().map(drop)
    }
}

fn spawn(command: Identity) -> io::Result<(Child, PipeWriter)> {
    let (messages, deadlines) = io::pipe()?;
    fcntl_setfl(&deadlines, OFlags::NONBLOCK)?;
    let process = helper::command(helper::GUARDIAN)
        .args([command.id.to_string(), command.started.to_string()])
        .current_dir("/")
        .stdin(messages)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok((process, deadlines))
}

/// The guardian's entry point.
pub(super) fn main(words: &[OsString]) -> ExitCode {
    // Read the session before `setsid` below. Until then it is the supervisor's, which contains the command's group.
    let (Some(command), Ok(session)) = (parse_identity(words), getsid(None)) else {
        return Exit::Failure.into();
    };
    let kill = || remains::kill_all(command, session);
    let _ = rustix::thread::set_name(c"lockkeeper");
    // Leave the session and block all signals, so that the guardian survives whatever kills the supervisor's group.
    let apart = setsid()
        .map_err(io::Error::from)
        .and_then(|_| Ok(SigSet::all().thread_block()?));
    let watched = apart.and_then(|()| watch(kill));
    // The pipe closed or the guardian failed. In both cases the command is no longer supervised.
    kill();
    if watched.is_ok() {
        Exit::Success.into()
    } else {
        Exit::Failure.into()
    }
}

fn parse_identity(words: &[OsString]) -> Option<Identity> {
    let [id, started] = words else { return None };
    Some(Identity {
        id: Pid::from_raw(id.to_str()?.parse().ok().filter(|id| *id > 1)?),
        started: started.to_str()?.parse().ok()?,
    })
}

/// Reads deadlines from standard input, and calls `kill` when the latest one passes. Returns when the pipe closes.
fn watch(kill: impl Fn()) -> io::Result<()> {
    let alarm = Alarm::new()?;
    fcntl_setfl(io::stdin(), OFlags::NONBLOCK)?;
    let mut messages = io::stdin().lock();
    let mut deadline = None;
    loop {
        alarm::sleep(&[&messages, &alarm])?;
        // Read the pipe first. If the guardian itself stalled, the deadline may have been extended meanwhile.
        while let Some(message) = read_message(&mut messages)? {
            match message {
                GuardianMessage::End => return Ok(()),
                GuardianMessage::Deadline(moment) => deadline = Some(moment),
            }
        }
        if deadline.is_some_and(|moment| Moment::now() >= moment) {
            kill();
            deadline = None;
        }
        alarm.set(deadline)?;
    }
}

enum GuardianMessage {
    Deadline(Moment),
    End,
}

/// Reads the next message, if there is one. A message is shorter than `PIPE_BUF`, so it arrives whole.
fn read_message(messages: &mut impl Read) -> io::Result<Option<GuardianMessage>> {
    let mut number = [0; 8];
    match messages.read_exact(&mut number) {
        Ok(()) => Ok(Some(GuardianMessage::Deadline(Moment::since_boot(
            Duration::from_millis(u64::from_ne_bytes(number)),
        )))),
        Err(problem) if problem.kind() == ErrorKind::UnexpectedEof => Ok(Some(GuardianMessage::End)),
        Err(problem) if problem.kind() == ErrorKind::WouldBlock => Ok(None),
        Err(problem) => Err(problem),
    }
}
