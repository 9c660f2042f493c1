//! The demo's error type.

use crate::exit::Exit;
use serde::{Deserialize, Serialize};

/// Why a step of the demo failed. Workers send it to the parent as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum DemoError {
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

impl DemoError {
    /// Whether a retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable(_))
    }

    /// The exit code for this error.
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Unreachable(_) => Exit::Unreachable,
            Self::Interrupted => Exit::Signalled(2),
            Self::Refused(_) | Self::Gone | Self::Process(_) => Exit::Failure,
        }
    }
}

impl From<lockkeeper::Error> for DemoError {
    fn from(error: lockkeeper::Error) -> Self {
        use lockkeeper::Error;
        match error {
            Error::Lost(_) | Error::NotHeld | Error::OutcomeUnknown { .. } => Self::Unreachable(error.to_string()),
            error if error.is_unreachable() || error.is_retryable() => Self::Unreachable(error.to_string()),
            error => Self::Refused(error.to_string()),
        }
    }
}
