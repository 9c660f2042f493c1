//! Turns the reads of a transaction into snapshots, without transferring long queues.
//!
//! If each of a thousand waiters read the whole queue, the traffic would grow with the square of its length. So a
//! transaction reads only the first few keys of each name, and the number of keys. If the name has more keys, they are
//! taken from its [mirror](super::mirror), a local copy that a watch keeps current.
//!
//! The mirror may be behind. So the reader first waits until it agrees with a *census*: the number of keys that the
//! server has reported, and the revision (etcd's counter of writes) at which it has counted them.

use std::sync::Arc;

use futures_util::FutureExt;

use super::client::EtcdClient;
use super::messages::{Compare, KeyValue, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};
use super::mirror::{KeyCensus, KeyMirror};
use super::status::incomplete_reply;
use crate::backend::recipes::store::signed;
use crate::backend::session::snapshot::{Entry, SHORT_QUEUE, Snapshot};
use crate::backend::session::store::{Committed, NameChange, SessionFuture, WatchEvent};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::StepError;

impl EtcdClient {
    fn mirror(&self, name: &Name) -> Arc<KeyMirror> {
        let this = self.this.upgrade().expect("the client is in use");
        self.feeds.subscribe(&this, &self.root.prefix(name))
    }

    /// Implements `Session::watch` with the name's mirror.
    pub(super) fn watch(self: Arc<Self>, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        let (name, revision) = (seen.name.clone(), seen.revision.cast_signed());
        Box::pin(async move { self.mirror(&name).watch(revision, &entries).await })
    }

    /// Performs changes that only read. The result says whether the `conditions` hold.
    pub(super) async fn read_names(
        &self,
        changes: &[NameChange],
        conditions: Vec<Compare>,
    ) -> Result<Committed, StepError> {
        let first_keys = |change: &NameChange| self.first_keys(&self.root.prefix(&change.name));
        // One name without conditions needs no transaction.
        if let ([change], []) = (changes, &conditions[..]) {
            let found = self.read(first_keys(change)).await?;
            let (is_applied, revision) = (true, found.header.revision);
            return self.committed(changes, is_applied, revision, vec![found]).await;
        }
        let reads = Vec::from_iter(changes.iter().map(first_keys).map(RequestOp::read));
        // The same reads run whether or not the conditions hold.
        let response = self.read(TxnRequest::new(conditions, reads.clone(), reads)).await?;
        self.transacted(changes, response).await
    }

    /// Builds the result of a commit from the response to its transaction.
    pub(super) async fn transacted(
        &self,
        changes: &[NameChange],
        response: TxnResponse,
    ) -> Result<Committed, StepError> {
        let (is_applied, revision) = (response.succeeded, response.header.revision);
        let found = response.flatten().into_iter().filter_map(|response| response.range);
        self.committed(changes, is_applied, revision, found.collect()).await
    }

    /// The request for the first keys of a name. If the queue is known to be long, the mirror will supply the keys, so
    /// the request asks for only one.
    pub(super) fn first_keys(&self, prefix: &str) -> RangeRequest {
        let is_long = self.feeds.existing(prefix).is_some_and(|mirror| mirror.is_long());
        RangeRequest {
            limit: if is_long { 1 } else { signed(SHORT_QUEUE) },
            ..RangeRequest::prefix(prefix)
        }
    }

    /// Builds the snapshot of each change. `found` has the first keys of each name, and the mirror supplies any others.
    async fn committed(
        &self,
        changes: &[NameChange],
        is_applied: bool,
        revision: i64,
        found: Vec<RangeResponse>,
    ) -> Result<Committed, StepError> {
        if found.len() < changes.len() {
            return Err(incomplete_reply());
        }
        let has_changed = |change: &NameChange| {
            // `Some(Some(_))` writes the record, whereas `Some(None)` deletes it.
            let writes_record = matches!(change.record, Some(Some(_)));
            is_applied && (writes_record || !change.add.is_empty() || !change.remove.is_empty())
        };
        // Later reads from a mirror must wait until it includes this write.
        for change in changes.iter().filter(|change| has_changed(change)) {
            let mirror = self.feeds.existing(&self.root.prefix(&change.name));
            mirror.inspect(|mirror| mirror.note_write(revision));
        }
        let mut snapshots = Vec::new();
        let is_inspection = false;
        for (change, found) in changes.iter().zip(found) {
            let mut snapshot = self.snapshot(&change.name, revision, found.kvs, is_inspection).await;
            // If the name has more keys, take them from the mirror. The exception is a try whose condition `if_empty`
            // (the name has no keys) has failed. It only needs to know that the lock is busy, so the first keys are
            // enough.
            if found.more && !(change.if_empty && !is_applied && has_only_locks(&snapshot)) {
                let census = KeyCensus {
                    revision,
                    keys: found.count,
                    changed: if has_changed(change) { revision } else { 0 },
                };
                let mut read = self.read_mirror(change, census).boxed().await;
                if read.as_ref().is_err_and(StepError::is_transient) {
                    // Retry once. The mirror has ended, and its new stream may use another member or a new login.
                    read = self.read_mirror(change, census).boxed().await;
                }
                // If the transaction has written anything, the error must not claim that it had no effect.
                let writes = |change: &NameChange| has_changed(change) || change.record.is_some();
                let (revision, keys) = match read {
                    Err(error) if changes.iter().any(writes) => return Err(StepError::possible(error.cause)),
                    read => read?,
                };
                snapshot = self.snapshot(&change.name, revision, keys, is_inspection).await;
            }
            snapshots.push(snapshot);
        }
        Ok(Committed { is_applied, snapshots })
    }

    /// Returns the revision and the keys of a name from its mirror, once the mirror has caught up with the census.
    async fn read_mirror(&self, change: &NameChange, mut census: KeyCensus) -> Result<(i64, Vec<KeyValue>), StepError> {
        let (mirror, timeout) = (self.mirror(&change.name), self.reply_timeout());
        let mirrored = mirror.revision(timeout).await?;
        // The mirror may be behind although it has the right number of keys, if one key was added and another removed.
        // So ask the server for the newest write that the mirror lacks, and wait for that too. That is unnecessary if
        // the caller accepts an old state (`may_lag`), or has just made the newest write itself (`changed` is not 0).
        if !change.may_lag && census.changed == 0 && mirrored < census.revision {
            let newest = RangeRequest::newest_after(&mirror.prefix, mirrored);
            let found = self.read(newest).await?;
            census = KeyCensus {
                revision: found.header.revision,
                keys: found.count,
                changed: found.kvs.first().map_or(0, |newest| newest.mod_revision),
            };
        }
        mirror.read(census, change.excerpt_for.as_ref(), timeout).await
    }
}

/// Whether the first keys of a name are enough to report it as busy.
///
/// That is so if they are all entries of locks. A semaphore, a latch or a barrier may have expired, and then the caller
/// needs all keys to delete it.
fn has_only_locks(some: &Snapshot) -> bool {
    let is_lock = |entry: &Entry| !matches!(entry.role.kind(), ObjectKind::Semaphore | ObjectKind::Barrier);
    some.record.is_none() && some.entries.iter().all(is_lock)
}
