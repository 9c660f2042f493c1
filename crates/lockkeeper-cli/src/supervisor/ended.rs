//! Describes how a supervised command ended, and derives the CLI's exit code from that.

use crate::exit::Exit;
use std::fmt;
use std::io::{self, ErrorKind};

/// How a command ended, and whether the supervisor or the user ended it.
#[derive(Debug)]
pub struct CommandEnd {
    /// The exit status.
    pub termination: Termination,
    /// Whether the lock was lost before the command ended.
    pub lost: bool,
    /// Whether a signal asked the CLI to end, or the command died of SIGINT.
    pub asked_to_end: bool,
    /// Whether such a signal came before the command had failed by itself.
    pub was_stopped: bool,
    /// The signal that has cut short the wait for the background work of a successful command.
    pub work_stopped_by: Option<i32>,
    /// Names the daemons that still run, if there are any.
    pub daemons: Option<String>,
}

/// The exit status of the command's main process.
#[derive(Debug)]
pub enum Termination {
    /// It returned this code.
    Exited(u8),
    /// It was ended by this signal.
    Signalled(i32),
    /// It never started.
    NotStarted(io::Error),
}

impl fmt::Display for Termination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(code) => write!(f, "the command exited with code {code}"),
            Self::Signalled(signal) => write!(f, "the command was ended by signal {signal}"),
            Self::NotStarted(_) => f.write_str("the command did not start"),
        }
    }
}

impl CommandEnd {
    /// The CLI's exit code. A lost lock or aborted work takes precedence over the command's own status.
    #[must_use]
    pub fn exit(&self) -> Exit {
        match &self.termination {
            Termination::NotStarted(problem) if problem.kind() == ErrorKind::NotFound => Exit::NotFound,
            Termination::NotStarted(_) => Exit::NotExecutable,
            _ if self.lost => Exit::Lost,
            Termination::Exited(code) => self.work_stopped_by.map_or(Exit::Command(*code), Exit::Signalled),
            Termination::Signalled(signal) => Exit::Signalled(*signal),
        }
    }
}
