//! The watch stream of a session. All waiters and holders of a name share one watch of its prefix.
//!
//! The server handles a watch that starts in the past only every 100 ms. So each watch starts at the present, and the
//! client keeps the latest events for subscribers whose read is slightly older.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::poll_fn;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tonic::Status;

use super::client::EtcdClient;
use super::connection::MemberConnection;
use super::messages::{KeyValue, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use super::txn::end_of;
use crate::engine::task;

/// How often unused watches are cancelled, and a silent member is probed.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How many events of a name are kept. A subscriber that needs older ones reads the name instead.
const MAX_EVENTS: usize = 128;

/// The value of `WatchCreateRequest::filters` that leaves only deletions.
const NO_PUT: i32 = 0;

/// The events that a watch reports.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct FeedFilter {
    pub(super) prefix: String,
    pub(super) only_deletions: bool,
}

/// The latest events of a watch. Those of one revision arrive together.
#[derive(Debug, Default)]
pub(super) struct FeedHistory {
    /// No event after this revision is left out. `None` until the server has confirmed the watch.
    pub(super) complete_after: Option<i64>,
    pub(super) events: VecDeque<KeyValue>,
}

#[derive(Debug, Default)]
struct Feed {
    history: watch::Sender<FeedHistory>,
    /// Whether there was a new subscriber since the last upkeep. A busy name thus keeps its watch between two waits.
    is_recent: bool,
}

#[derive(Debug, Default)]
struct FeedTable {
    /// The requests of the stream, while one runs.
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    ids: HashMap<FeedFilter, i64>,
    feeds: HashMap<i64, Feed>,
    last_id: i64,
    /// Whether a response has arrived since the last upkeep.
    has_responded: bool,
}

#[derive(Debug, Default)]
pub(super) struct Feeds(Mutex<FeedTable>);

impl Feeds {
    /// Subscribes to events. The channel closes if the stream breaks, or if the server cancels a watch.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        client: &Arc<EtcdClient>,
        filter: FeedFilter,
    ) -> watch::Receiver<FeedHistory> {
        let table = &mut *self.table();
        let requests = table.requests.get_or_insert_with(|| {
            let (sender, requests) = mpsc::unbounded_channel();
            task::spawn(&Handle::current(), Arc::clone(self).run(Arc::clone(client), requests));
            sender
        });
        let id = table.ids.entry(filter).or_insert_with_key(|filter| {
            table.last_id += 1;
            let create = Some(WatchCreateRequest {
                key: filter.prefix.clone().into(),
                range_end: end_of(&filter.prefix),
                filters: Vec::from_iter(filter.only_deletions.then_some(NO_PUT)),
                watch_id: table.last_id,
            });
            drop(requests.send(WatchRequest { create, cancel: None }));
            table.last_id
        });
        let feed = table.feeds.entry(*id).or_default();
        feed.is_recent = true;
        feed.history.subscribe()
    }

    fn table(&self) -> MutexGuard<'_, FeedTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one stream until it fails or has no watches left.
    async fn run(self: Arc<Self>, client: Arc<EtcdClient>, requests: mpsc::UnboundedReceiver<WatchRequest>) {
        if let Ok(connection) = client.connection().await {
            tokio::select! {
                Err(status) = self.receive(&connection, requests) => tracing::debug!(%status, "the watch stream ended"),
                _ = connection.retired() => {}
                () = self.keep_up(&client) => {}
            }
        }
        *self.table() = FeedTable::default();
    }

    async fn receive(
        &self,
        connection: &MemberConnection,
        mut requests: mpsc::UnboundedReceiver<WatchRequest>,
    ) -> Result<Infallible, Status> {
        let mut responses = connection
            .watch(poll_fn(move |context| requests.poll_recv(context)))
            .await?;
        while let Some(response) = responses.message().await? {
            self.table().deliver(response)?;
        }
        Err(Status::unavailable("closed by the server"))
    }

    /// Returns when no watch is left, or when no member responds.
    async fn keep_up(&self, client: &EtcdClient) {
        loop {
            sleep(UPKEEP_INTERVAL).await;
            if !self.table().cancel_unused() {
                return;
            }
            let is_silent = !mem::take(&mut self.table().has_responded);
            if is_silent && client.search().await.is_err() {
                return;
            }
        }
    }
}

impl FeedTable {
    fn deliver(&mut self, response: WatchResponse) -> Result<(), Status> {
        self.has_responded = true;
        let feed = self.feeds.get(&response.watch_id);
        // The stream's token has expired, or a compaction has overtaken the watch. A new stream mends both.
        if response.canceled && (response.created || feed.is_some()) {
            return Err(Status::cancelled(response.cancel_reason));
        }
        let Some(feed) = feed else { return Ok(()) };
        feed.history.send_modify(|history| {
            if response.created {
                history.complete_after = Some(response.header.revision);
            }
            history.events.extend(response.events.into_iter().map(|event| event.kv));
            let excess = history.events.len().saturating_sub(MAX_EVENTS);
            let forgotten = history.events.drain(..excess).map(|event| event.mod_revision).max();
            history.complete_after = history.complete_after.max(forgotten);
        });
        Ok(())
    }

    /// Cancels the watches without subscribers. Returns whether any are left.
    fn cancel_unused(&mut self) -> bool {
        self.feeds.retain(|&watch_id, feed| {
            let is_used = mem::take(&mut feed.is_recent) || !feed.history.is_closed();
            if let (false, Some(requests)) = (is_used, &self.requests) {
                let cancel = Some(WatchCancelRequest { watch_id });
                drop(requests.send(WatchRequest { create: None, cancel }));
            }
            is_used
        });
        self.ids.retain(|_, id| self.feeds.contains_key(id));
        !self.feeds.is_empty()
    }
}
