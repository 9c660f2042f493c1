//! The table of the watches that an etcd client has on its [watch stream](super::feed), one gRPC stream for all of
//! them.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;

use super::messages::WatchRequest;
use super::mirror::KeyMirror;
use crate::base::random::HashMap;
use crate::engine::StepError;

/// The watch of one name, with the mirror that it keeps current.
///
/// Dropping the feed ends the mirror, which fails all waits on it.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) mirror: Arc<KeyMirror>,
    /// Whether the feed got a new subscriber since the stream's last periodic check for unused watches. Such a feed is
    /// kept, so a contended name does not lose its watch between two waits.
    pub(super) is_recent: bool,
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.mirror.end(StepError::not_sent("the watch stream ended"));
    }
}

#[derive(Debug, Default)]
pub(super) struct FeedTable {
    /// Sends requests on the stream. `None` while no stream runs.
    pub(super) requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    /// The watch id for each name, by the prefix of the name's keys.
    pub(super) ids: HashMap<String, i64>,
    /// The feeds by watch id.
    pub(super) feeds: HashMap<i64, Feed>,
    /// The id of the newest watch. The client chooses the ids itself.
    pub(super) last_id: i64,
    /// Whether the stream has delivered a response since its last periodic check.
    pub(super) has_responded: bool,
}

#[derive(Debug, Default)]
pub(super) struct Feeds(pub(super) Mutex<FeedTable>);
