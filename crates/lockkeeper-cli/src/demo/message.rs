//! The messages between the demo and its workers: lines of JSON on the worker's standard input and output.

use super::error::DemoError;
use super::plan::Plan;
use super::tally::Tally;
use serde::{Deserialize, Serialize};

/// A message to a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ToWorker {
    /// The first message. The worker connects and replies with `Ready`.
    Prepare(Plan),
    /// Starts the buyers. It is sent when all workers are ready.
    Begin,
}

/// A message from a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromWorker {
    /// The worker is connected and waits for `Begin`.
    Ready,
    /// The number of requests completed so far.
    Done(u64),
    /// All requests are complete. This is the last message.
    Finished(Tally),
    /// The worker failed. This is the last message.
    Failed(DemoError),
}
