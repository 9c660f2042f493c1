//! The messages between the program and its workers: lines of JSON on the worker's standard input and output.

use crate::error::SaleError;
use crate::plan::Plan;
use crate::tally::Tally;
use serde::{Deserialize, Serialize};

/// The hidden subcommand that runs this program as a worker.
pub(crate) const WORKER_SUBCOMMAND: &str = "__buyers";

/// A message to a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToWorker {
    /// The first message. The worker connects and replies with `Ready`.
    Prepare(Plan),
    /// Starts the buyers. It is sent when all workers are ready.
    Begin,
}

/// A message from a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FromWorker {
    /// The worker is connected and waits for `Begin`.
    Ready,
    /// The number of requests completed so far.
    Done(u64),
    /// All requests are complete. This is the last message.
    Finished(Tally),
    /// The worker failed. This is the last message.
    Failed(SaleError),
}
