//! Limits the total length of a ZooKeeper session's node paths, because a session that is too large can crash the
//! servers.
//!
//! Each entry is an *ephemeral node*, which the servers delete when its session ends. ZooKeeper's leader does that with
//! one transaction that lists the paths of all those nodes. If the transaction exceeds 2 MiB, the servers cannot read
//! it back, and stop for good (ZOOKEEPER-4306). So the client counts the bytes of the paths, and rejects a write that
//! would take them past `MAX_SESSION_BYTES`.
//!
//! The count must never be too low. A node therefore counts from before its request is sent, until a reply proves that
//! it is gone. The count may thus be too high, for example after a lost reply. When it reaches the limit, the client
//! makes a *recount*: it asks the server for the session's nodes.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use zookeeper_client::{Client, Error as DriverError};

use super::error::{DriverResult, SESSION_FULL};
use crate::base::lock;

/// The limit for all paths of a session together.
///
/// The servers' size limit for a message, `jute.maxbuffer`, is about 1 MiB by default. They allow as much again when
/// they read a transaction, which gives the 2 MiB above. This limit does not rely on that extra room.
const MAX_SESSION_BYTES: usize = 1_000_000;

/// A full session makes another recount only after this time, or after `RECOUNT_AFTER_BYTES` were added. Otherwise
/// every rejected write would list all nodes again.
const RECOUNT_AFTER_TIME: Duration = Duration::from_secs(1);
const RECOUNT_AFTER_BYTES: usize = MAX_SESSION_BYTES / 8;

/// The length of the number that the server appends to the path of a sequential node.
pub(super) const SEQUENCE_DIGITS: usize = 10;

/// The bytes that a path and its length field take in the closing transaction.
pub(super) const fn path_bytes(path: &str) -> usize {
    size_of::<u32>() + path.len()
}

/// Counts the bytes of one session's paths.
#[derive(Debug, Default)]
pub(super) struct SessionSize {
    count: Mutex<ByteCount>,
    /// When `add` last made a recount. Every recount holds this lock, so that only one runs at a time.
    last_recount: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct ByteCount {
    /// The size of the session. It is never less than what the servers have, or will have after the requests already
    /// sent.
    bytes: usize,
    /// How many recounts have started.
    recounts: u64,
    /// The bytes that were added since the last recount started.
    added: usize,
}

/// The number of recounts that had started when a request was sent.
///
/// Suppose that a request deletes a node, and a recount starts before the reply arrives. The recount does not find the
/// node, so the new count already lacks it. If the reply then subtracted its bytes, the count would be too low. So
/// `subtract` does nothing if this number has changed.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeEpoch(u64);

impl SessionSize {
    /// Counts the new nodes of a request, or fails if the session has no room for them.
    ///
    /// The caller must send the request before its next `await`. Otherwise a recount could overtake it, and miss those
    /// nodes.
    pub(super) async fn add(&self, client: &Client, bytes: usize) -> DriverResult<SizeEpoch> {
        if let Some(epoch) = self.try_add(bytes) {
            return Ok(epoch);
        }

        let mut last_recount = self.last_recount.lock().await;
        if last_recount.is_none_or(|at| at.elapsed() >= RECOUNT_AFTER_TIME)
            || lock(&self.count).added >= RECOUNT_AFTER_BYTES
        {
            self.recount(client).await?;
            *last_recount = Some(Instant::now());
        }

        self.try_add(bytes).ok_or(DriverError::BadArguments(&SESSION_FULL))
    }

    /// Returns the paths of the session's nodes, and corrects the count from them.
    ///
    /// The correction matters if the servers were restored from a backup. They may then have nodes again that the
    /// client has deleted and subtracted.
    pub(super) async fn list(&self, client: &Client) -> DriverResult<Vec<String>> {
        let _one_at_a_time = self.last_recount.lock().await;
        self.recount(client).await
    }

    /// The epoch of a request that is sent now.
    pub(super) fn epoch(&self) -> SizeEpoch {
        SizeEpoch(lock(&self.count).recounts)
    }

    /// Subtracts nodes that a request has deleted, or has certainly not created.
    pub(super) fn subtract(&self, sent: SizeEpoch, bytes: usize) {
        let mut count = lock(&self.count);
        if sent.0 == count.recounts {
            count.bytes = count.bytes.saturating_sub(bytes);
        }
    }

    fn try_add(&self, bytes: usize) -> Option<SizeEpoch> {
        let mut count = lock(&self.count);
        if bytes > 0 && count.bytes + bytes > MAX_SESSION_BYTES {
            return None;
        }
        count.bytes += bytes;
        count.added = count.added.saturating_add(bytes);
        Some(SizeEpoch(count.recounts))
    }

    /// Asks the server for the session's nodes, and corrects the count.
    ///
    /// The reply includes the results of all requests that were sent earlier. The server runs the requests of one
    /// connection in order. And after a reconnect, the client uses the new connection only once the requests of the old
    /// one have run, or can never run.
    async fn recount(&self, client: &Client) -> DriverResult<Vec<String>> {
        {
            let mut count = lock(&self.count);
            count.recounts += 1;
            count.added = 0;
        }

        let paths = client.list_ephemerals("/").await?;
        let mut count = lock(&self.count);

        // The reply lacks the nodes of requests that were sent after the recount started, so add those.
        count.bytes = count.added + paths.iter().map(|path| path_bytes(path)).sum::<usize>();
        Ok(paths)
    }
}
