//! Keeps a session small enough for the servers to end it.
//!
//! The leader ends a session with one transaction that lists the paths of all its ephemeral nodes. Members cannot read
//! more than 2 MiB of it back, and then stop for good (ZOOKEEPER-4306). So a node counts from before its request is
//! sent, until a reply proves that it is gone. The count may thus be too high, and the server's own list corrects it.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use zookeeper_client::{Client, Error as DriverError};

use super::error::{DriverResult, SESSION_FULL};
use crate::base::lock;

/// The limit of all paths of a session. It is below the default of `jute.maxbuffer`, without the servers' allowance.
const MAX_SESSION_BYTES: usize = 1_000_000;

/// A full session is counted again after this time, or after it has added this many bytes.
const RECOUNT_AFTER: (Duration, usize) = (Duration::from_secs(1), MAX_SESSION_BYTES / 8);

/// The bytes that a path takes in the closing transaction, with its length and a sequence number.
pub(super) const fn path_bytes(path: &str, is_sequential: bool) -> usize {
    4 + path.len() + if is_sequential { 10 } else { 0 }
}

#[derive(Debug, Default)]
pub(super) struct SessionSize {
    count: Mutex<ByteCount>,
    /// When the server was last asked. It is locked during that request.
    last_recount: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct ByteCount {
    /// Never less than the servers have, or will have after the requests that were sent.
    bytes: usize,
    /// How often the server was asked, and the bytes that were added after the last such request.
    recounts: u64,
    added: usize,
}

/// The number of recounts before a request. A later recount already includes that request's result.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeEpoch(u64);

impl SessionSize {
    /// Counts the nodes of a request, which the caller must send before its next `await`.
    pub(super) async fn add(&self, client: &Client, bytes: usize) -> DriverResult<SizeEpoch> {
        if let Some(epoch) = self.try_add(bytes) {
            return Ok(epoch);
        }
        let mut last_recount = self.last_recount.lock().await;
        if last_recount.is_none_or(|at| at.elapsed() >= RECOUNT_AFTER.0) || lock(&self.count).added >= RECOUNT_AFTER.1 {
            self.recount(client).await?;
            *last_recount = Some(Instant::now());
        }
        self.try_add(bytes).ok_or(DriverError::BadArguments(&SESSION_FULL))
    }

    /// Returns the paths of the session's nodes, and counts them. A restored backup may have brought some back.
    pub(super) async fn list(&self, client: &Client) -> DriverResult<Vec<String>> {
        let _one_at_a_time = self.last_recount.lock().await;
        self.recount(client).await
    }

    /// The epoch of a request that is sent now.
    pub(super) fn epoch(&self) -> SizeEpoch {
        SizeEpoch(lock(&self.count).recounts)
    }

    /// Takes note of nodes that a request has deleted, or has surely not created.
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

    /// The reply includes all earlier requests, because a connection is used only once those of older ones are settled.
    async fn recount(&self, client: &Client) -> DriverResult<Vec<String>> {
        {
            let mut count = lock(&self.count);
            (count.recounts, count.added) = (count.recounts + 1, 0);
        }
        let paths = client.list_ephemerals("/").await?;
        let mut count = lock(&self.count);
        count.bytes = count.added + paths.iter().map(|path| path_bytes(path, false)).sum::<usize>();
        Ok(paths)
    }
}
