//! The watch stream of an etcd client, which keeps one [mirror](super::mirror) current for each watched name.
//!
//! The local waiters and holders of a name are its mirror's *subscribers*, and wait on it for changes. A *feed* is one
//! etcd watch together with its mirror. All feeds of a client share one gRPC stream, which runs while there are any. If
//! the stream breaks, all mirrors *end*: every wait on them fails. The next subscriber then starts a new stream.
//!
//! The usual way to fill a mirror would be to read the keys, and then to watch from the revision of that read. But etcd
//! serves a watch that starts in the past only every 100 ms. So the order is reversed: the watch starts at the present,
//! and the keys are read once the server has confirmed the watch.

use std::mem;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::Status;

use super::client::EtcdClient;
use super::connection::MemberConnection;
use super::feed_table::{Feed, FeedTable, Feeds};
use super::messages::{WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use super::mirror::KeyMirror;
use super::txn::end_of;
use crate::base::lock;
use crate::base::task;
use crate::base::timeouts::PING_INTERVAL;

impl Feeds {
    /// Returns the mirror of a name, and starts a watch for it if necessary. All keys of the name start with `prefix`.
    ///
    /// The mirror ends if the stream breaks, or if the server cancels any watch on the stream.
    pub(super) fn subscribe(self: &Arc<Self>, client: &Arc<EtcdClient>, prefix: &str) -> Arc<KeyMirror> {
        let table = &mut *lock(&self.0);
        if let Some(feed) = table.feed_of(prefix) {
            feed.is_recent = true;
            return Arc::clone(&feed.mirror);
        }

        let requests = table.requests.get_or_insert_with(|| {
            let (sender, requests) = mpsc::unbounded_channel();
            task::spawn(&Handle::current(), Arc::clone(self).run(Arc::clone(client), requests));
            sender
        });

        table.last_id += 1;
        let create = Some(WatchCreateRequest {
            key: prefix.into(),
            range_end: end_of(prefix),
            watch_id: table.last_id,
        });
        drop(requests.send(WatchRequest { create, cancel: None }));

        let mirror = Arc::new(KeyMirror::new(prefix));
        let feed = Feed {
            mirror: Arc::clone(&mirror),
            is_recent: true,
        };
        table.ids.insert(prefix.to_owned(), table.last_id);
        table.feeds.insert(table.last_id, feed);
        mirror
    }

    /// Returns the mirror of a prefix if there is one already.
    pub(super) fn existing(&self, prefix: &str) -> Option<Arc<KeyMirror>> {
        lock(&self.0).feed_of(prefix).map(|feed| Arc::clone(&feed.mirror))
    }

    /// Runs one stream until it fails or has no watches left.
    async fn run(self: Arc<Self>, client: Arc<EtcdClient>, requests: mpsc::UnboundedReceiver<WatchRequest>) {
        if let Ok(connection) = client.connection().await {
            tokio::select! {
                Err(status) = self.receive(&client, &connection, requests) => tracing::debug!(%status, "the watch stream ended"),
                _ = connection.retired() => {}
                () = self.keep_up(&client) => {}
            }
        }

        // Dropping the feeds ends their mirrors.
        *lock(&self.0) = FeedTable::default();
    }

    /// Opens the stream, and delivers its responses to the mirrors until it fails.
    async fn receive(
        &self,
        client: &Arc<EtcdClient>,
        connection: &MemberConnection,
        requests: mpsc::UnboundedReceiver<WatchRequest>,
    ) -> Result<!, Status> {
        let mut responses = connection.watch(requests).await?;
        while let Some(response) = responses.message().await? {
            lock(&self.0).deliver(client, response)?;
        }
        Err(Status::unavailable("closed by the server"))
    }

    /// Cancels unused watches and checks the stream, once in each `PING_INTERVAL`.
    ///
    /// Returns when the stream should end, which is in these cases:
    ///
    /// - No watch is left.
    /// - The stream was silent for the whole interval, and a mirror has ended. Silence alone is normal, because the
    ///   watched keys may not have changed. But the mirror may have ended because it missed events.
    /// - The stream was silent for the whole interval, and no member (server) of the cluster responds.
    async fn keep_up(&self, client: &EtcdClient) {
        loop {
            sleep(PING_INTERVAL).await;

            // A mirror ends by itself if events that it expects do not arrive, or if its keys cannot be read.
            let has_stalled = lock(&self.0).feeds.values().any(|feed| feed.mirror.has_ended());
            if !lock(&self.0).cancel_unused() {
                return;
            }

            let is_silent = !mem::take(&mut lock(&self.0).has_responded);
            if is_silent && (has_stalled || client.search().await.is_err()) {
                return;
            }
        }
    }
}

impl FeedTable {
    fn feed_of(&mut self, prefix: &str) -> Option<&mut Feed> {
        let feed = self.feeds.get_mut(self.ids.get(prefix)?);
        feed.filter(|feed| !feed.mirror.has_ended())
    }

    /// Handles one response of the stream. When a watch is confirmed, this starts to load its mirror.
    fn deliver(&mut self, client: &Arc<EtcdClient>, response: WatchResponse) -> Result<(), Status> {
        self.has_responded = true;
        let feed = self.feeds.get(&response.watch_id);

        // `canceled` has three meanings:
        // - With `created`, the server has refused a new watch, for example because the stream's auth token has
        //   expired.
        // - For a watch that still has a feed, the server has ended it, for example because a compaction has deleted
        //   events that the watch had yet to report.
        // - Otherwise it only confirms a cancellation by `cancel_unused`, which has already removed the feed.
        // In the first two cases, the error ends the stream, so that the next subscriber starts a new one.
        if response.canceled && (response.created || feed.is_some()) {
            return Err(Status::cancelled(response.cancel_reason));
        }

        let Some(feed) = feed else { return Ok(()) };
        if response.created {
            let client = Arc::clone(client);
            let mirror = Arc::clone(&feed.mirror);
            mirror.begin_loading();
            task::spawn(&Handle::current(), async move {
                match client.read_keys(&mirror.prefix).await {
                    Ok((revision, keys)) => mirror.load(revision, keys),
                    Err(error) => mirror.end(error),
                }
            });
        }
        feed.mirror.apply(response.events);
        Ok(())
    }

    /// Cancels the watches without subscribers. Returns whether any are left.
    fn cancel_unused(&mut self) -> bool {
        self.feeds.retain(|&watch_id, feed| {
            // A feed is kept if it got a subscriber since the last check (`is_recent`), or still has one. The feed
            // itself has one reference to the mirror, so any further one means that the mirror is in use.
            let is_used = mem::take(&mut feed.is_recent) || Arc::strong_count(&feed.mirror) > 1;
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
