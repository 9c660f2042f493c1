//! The watches that a client has on its [stream](super::feed).

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;

use super::messages::WatchRequest;
use super::mirror::KeyMirror;
use crate::base::random::HashMap;
use crate::engine::StepError;

#[derive(Debug)]
pub(super) struct Feed {
    pub(super) mirror: Arc<KeyMirror>,
    /// Whether there was a new subscriber since the last upkeep. A busy name thus keeps its watch between two waits.
    pub(super) is_recent: bool,
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.mirror.end(StepError::not_sent("the watch stream ended"));
    }
}

#[derive(Debug, Default)]
pub(super) struct FeedTable {
    /// The requests of the stream, while one runs.
    pub(super) requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    pub(super) ids: HashMap<String, i64>,
    pub(super) feeds: HashMap<i64, Feed>,
    pub(super) last_id: i64,
    /// Whether a response has arrived since the last upkeep.
    pub(super) has_responded: bool,
}

#[derive(Debug, Default)]
pub(super) struct Feeds(pub(super) Mutex<FeedTable>);
