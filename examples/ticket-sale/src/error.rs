//! Errors and their exit codes.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

/// `EX_USAGE` of `sysexits.h`.
pub(crate) const USAGE_EXIT_CODE: u8 = 64;
/// `EX_UNAVAILABLE` of `sysexits.h`.
const UNREACHABLE_EXIT_CODE: u8 = 69;
/// A shell's code for a program that SIGINT ended.
const INTERRUPTED_EXIT_CODE: u8 = 130;

/// Prints an error or a warning to standard error.
pub(crate) fn print_error(problem: impl Display) {
    // A server's message must not control the terminal.
    let text = problem.to_string().replace(char::is_control, " ");
    // A closed standard error must not turn one failure into another.
    let _ = writeln!(io::stderr(), "ticket-sale: {text}");
}

/// Why a step of the sale failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SaleError {
    /// The command line is invalid.
    #[error("{0}")]
    Usage(String),
    /// The server did not reply. A retry may succeed.
    #[error("the server cannot be reached: {0}")]
    Unreachable(String),
    /// A permanent error.
    #[error("{0}")]
    Refused(String),
    /// The stock's key does not exist.
    #[error("the stock is gone: the server lost its data, or the key was deleted")]
    Gone,
    /// A worker process exited early or sent an invalid message.
    #[error("a worker process failed: {0}")]
    Process(String),
    /// The user pressed Ctrl-C.
    #[error("interrupted")]
    Interrupted,
}

impl SaleError {
    /// Whether a retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable(_))
    }

    /// The exit code for this error.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Usage(_) => USAGE_EXIT_CODE.into(),
            Self::Unreachable(_) => UNREACHABLE_EXIT_CODE.into(),
            Self::Interrupted => INTERRUPTED_EXIT_CODE.into(),
            Self::Refused(_) | Self::Gone | Self::Process(_) => ExitCode::FAILURE,
        }
    }
}

impl From<lockkeeper::Error> for SaleError {
    fn from(error: lockkeeper::Error) -> Self {
        use lockkeeper::Error;
        match error {
            Error::Lost { .. } | Error::ReleaseUnconfirmed { .. } => Self::Unreachable(error.to_string()),
            error if error.is_unreachable() || error.is_retryable() => Self::Unreachable(error.to_string()),
            error => Self::Refused(error.to_string()),
        }
    }
}
