//! The messages between the main process and its workers.
//!
//! Each message is one line of words on the worker's standard input or output.

use crate::error::SaleError;
use crate::tally::Tally;
use std::fmt::{self, Display, Formatter};

/// The hidden subcommand that runs this program as a worker.
pub(crate) const WORKER_SUBCOMMAND: &str = "__buyers";

/// The second and last line to a worker, which is sent when all workers are ready. The first is its plan.
pub(crate) const BEGIN: &str = "begin";

/// A message from a worker.
#[derive(Debug)]
pub(crate) enum FromWorker {
    /// The worker is connected and waits for [`BEGIN`].
    Ready,
    /// The number of requests completed so far.
    Done(u64),
    /// All requests are complete. This is the last message.
    Finished(Tally),
    /// The worker failed. This is the last message.
    Failed(SaleError),
}

impl FromWorker {
    /// Reads what `Display` wrote.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (kind, rest) = line.split_once(' ').unwrap_or((line, ""));
        Some(match kind {
            "ready" => Self::Ready,
            "done" => Self::Done(rest.parse().ok()?),
            "finished" => Self::Finished(Tally::parse(rest)?),
            "unreachable" => Self::Failed(SaleError::Unreachable(rest.to_owned())),
            "failed" => Self::Failed(SaleError::Refused(rest.to_owned())),
            _ => return None,
        })
    }
}

impl Display for FromWorker {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready => write!(formatter, "ready"),
            Self::Done(requests) => write!(formatter, "done {requests}"),
            Self::Finished(tally) => write!(formatter, "finished {tally}"),
            Self::Failed(SaleError::Unreachable(cause)) => write!(formatter, "unreachable {cause}"),
            Self::Failed(error) => write!(formatter, "failed {error}"),
        }
    }
}
