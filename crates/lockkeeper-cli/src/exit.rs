//! The CLI's exit codes.

use crate::output::flush_messages;
use nix::libc::SIGINT;
use nix::sys::signal::{SigSet, Signal, raise};
use std::process::ExitCode;

/// The CLI's exit status.
///
/// The codes follow `sysexits.h` and the shell, so that scripts can distinguish a busy lock from a failed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Success: 0.
    Success,
    /// Any other failure: 1.
    Failure,
    /// The command ran and ended with this code.
    Command(u8),
    /// The command, its background work, or the wait for the lock was ended by signal number n: 128 + n.
    Signalled(i32),
    /// Bad usage: 64 (`EX_USAGE`).
    Usage,
    /// The server could not be reached: 69 (`EX_UNAVAILABLE`).
    Unreachable,
    /// A job has succeeded, but that could not be recorded: 74 (`EX_IOERR`).
    Unrecorded,
    /// The lock was not acquired in time: 75 (`EX_TEMPFAIL`, try again later).
    NotAcquired,
    /// Another client has the lock, and `--busy-code` chose this code.
    Busy(u8),
    /// The lock was lost while the command ran, or a detached hold has ended: 79.
    Lost,
    /// `doctor` has a warning: 80.
    Weakened,
    /// `doctor` has a serious finding: 81.
    Broken,
    /// The command was found but cannot be executed: 126.
    NotExecutable,
    /// The command was not found: 127.
    NotFound,
}

/// The table for `--help` and the man page.
pub const TABLE: &str = "\
Exit codes:
  0      success, or what COMMAND itself returned
  1      any other failure
  64     bad usage
  69     server unreachable
  74     job succeeded, but was not recorded and may run again
  75     lock not acquired in time (see run --busy-code)
  79     lock lost while COMMAND ran, or the hold from acquire has ended
  80     doctor: a warning
  81     doctor: a serious finding
  126    COMMAND cannot be executed
  127    COMMAND not found
  128+n  ended by signal n (COMMAND, its background work, or the wait)";

impl Exit {
    /// Writes the remaining messages, and returns the code for `main`. After SIGINT, the CLI dies of it instead.
    ///
    /// Bash takes any exit code to mean that a program has handled Ctrl-C, and would go on with the calling script.
    pub fn finish(self) -> ExitCode {
        flush_messages();
        if self == Self::Signalled(SIGINT) {
            // Process 1 survives this, and so does a process that ignores the signal.
            let _ = SigSet::from(Signal::SIGINT).thread_unblock();
            let _ = raise(Signal::SIGINT);
        }
        self.into()
    }

    /// The number that the calling process sees.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::Failure => 1,
            Self::Command(code) | Self::Busy(code) => code,
            Self::Signalled(signal) => 128_u8.saturating_add(u8::try_from(signal).unwrap_or(u8::MAX)),
            Self::Usage => 64,
            Self::Unreachable => 69,
            Self::Unrecorded => 74,
            Self::NotAcquired => 75,
            Self::Lost => 79,
            Self::Weakened => 80,
            Self::Broken => 81,
            Self::NotExecutable => 126,
            Self::NotFound => 127,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use super::Exit;

    #[test]
    fn the_numbers_are_those_of_the_documentation() {
        let table = [
            (Exit::Success, 0),
            (Exit::Command(42), 42),
            (Exit::Signalled(15), 143),
            (Exit::Signalled(9), 137),
            (Exit::Usage, 64),
            (Exit::Unreachable, 69),
            (Exit::Unrecorded, 74),
            (Exit::NotAcquired, 75),
            (Exit::Lost, 79),
            (Exit::Weakened, 80),
            (Exit::Broken, 81),
            (Exit::NotExecutable, 126),
            (Exit::NotFound, 127),
        ];
        for (exit, code) in table {
            assert_eq!(exit.code(), code, "{exit:?}");
        }
    }
}
