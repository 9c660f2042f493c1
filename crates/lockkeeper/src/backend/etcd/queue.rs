//! Turns the reads of a transaction into snapshots, without transferring long queues.
//!
//! Each waiter for a name has a key under that name's prefix. If each of a thousand waiters read all those keys, the
//! traffic would grow with the square of the queue's length. So a transaction reads only the first few keys of each
//! name, and the number of keys. If the name has more keys, they are taken from its [mirror](super::mirror).
//!
//! The mirror may be behind the server. So the reader first waits until it agrees with a [`KeyCensus`].

use std::sync::Arc;

use futures_util::FutureExt;

use super::client::EtcdClient;
use super::messages::{Compare, KeyValue, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};
use super::mirror::{KeyCensus, KeyMirror, MirrorCopy};
use super::read::has_unrelated;
use super::status::incomplete_reply;
use crate::backend::recipes::store::signed;
use crate::backend::session::snapshot::{Entry, Role, SHORT_QUEUE, Snapshot};
use crate::backend::session::store::{Committed, NameChange, NewEntry, RecordWrite, SessionFuture, WatchEvent};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::StepError;

impl EtcdClient {
    /// Returns the mirror of a name, and starts one if there is none.
    fn mirror(&self, name: &Name) -> Arc<KeyMirror> {
        let this = self.this.upgrade().expect("the client is in use");
        self.feeds.subscribe(&this, &self.root.prefix(name))
    }

    pub(super) fn watch(self: Arc<Self>, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        let name = seen.name.clone();
        let revision = seen.revision.cast_signed();
        Box::pin(async move { self.mirror(&name).watch(revision, &entries).await })
    }

    /// Reads the names of `changes`, none of which writes anything. In the result, `is_applied` says whether the
    /// `conditions` hold.
    pub(super) async fn read_names(
        &self,
        changes: &[NameChange],
        conditions: Vec<Compare>,
    ) -> Result<Committed, StepError> {
        let first_keys = |change: &NameChange| self.first_keys(&self.root.prefix(&change.name));

        // One name without conditions needs no transaction.
        if let ([change], []) = (changes, &conditions[..]) {
            let found = self.send_retryable(first_keys(change)).await?;
            let is_applied = true;
            let revision = found.header.revision;
            return self.committed(changes, is_applied, revision, vec![found]).await;
        }

        // The same reads run whether or not the conditions hold.
        let reads: Vec<_> = changes.iter().map(first_keys).map(RequestOp::read).collect();
        let response = self
            .send_retryable(TxnRequest::new(conditions, reads.clone(), reads))
            .await?;
        self.transacted(changes, response).await
    }

    /// Builds the result of a commit from the response to its transaction.
    pub(super) async fn transacted(
        &self,
        changes: &[NameChange],
        response: TxnResponse,
    ) -> Result<Committed, StepError> {
        let is_applied = response.succeeded;
        let revision = response.header.revision;
        let found = response.flatten().into_iter().filter_map(|response| response.range);
        self.committed(changes, is_applied, revision, found.collect()).await
    }

    /// The request for the first keys of a name, and for their number.
    ///
    /// If the queue is known to be long, the mirror will supply the keys, and only the number is needed. The request
    /// then asks for one key, because etcd takes a limit of 0 to mean all keys.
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
            let writes_record = change.record.as_ref().and_then(RecordWrite::text).is_some();
            is_applied && (writes_record || !change.add.is_empty() || !change.remove.is_empty())
        };

        // Tell the mirrors of this write, so that later reads wait for it. Otherwise this keeper could read a state
        // from before its own write.
        for change in changes.iter().filter(|change| has_changed(change)) {
            if let Some(mirror) = self.feeds.existing(&self.root.prefix(&change.name)) {
                mirror.note_write(revision);
            }
        }

        let mut snapshots = Vec::new();
        for (change, found) in changes.iter().zip(found) {
            let prefix = self.root.prefix(&change.name);
            if found.more && joins_lock(change) && has_unrelated(&prefix, &found.kvs) {
                let keys = self
                    .with_own_keys(&prefix, found.kvs, is_applied.then_some(revision))
                    .await?;
                snapshots.push(self.snapshot(&change.name, revision, keys));
                continue;
            }

            let mut snapshot = self.snapshot(&change.name, revision, found.kvs);

            // `more` means that the server has sent only some of the name's keys, so all are taken from the mirror.
            //
            // A try on a busy lock is the exception. A try sets the condition `if_empty`, that the name has no keys. If
            // that has failed, the caller only needs to know that the lock is busy, which the first keys show.
            if found.more && !(change.if_empty && !is_applied && has_only_locks(&snapshot)) {
                let census = KeyCensus {
                    revision,
                    keys: found.count,
                    changed: has_changed(change).then_some(revision),
                };
                let mut read = self.read_mirror(change, census).boxed().await;
                if read.as_ref().is_err_and(StepError::is_transient) {
                    // The mirror's watch has failed. Retry once, because a new watch may reach another etcd server, or
                    // use a fresh login.
                    read = self.read_mirror(change, census).boxed().await;
                }

                // The transaction itself has already run. If it may have written anything, a failure of this read must
                // not be reported as having no effect. (`has_changed` leaves out the deletion of a record.)
                let writes = |change: &NameChange| has_changed(change) || change.record.is_some();
                let copy = match read {
                    Err(error) if changes.iter().any(writes) => return Err(StepError::possible(error.cause)),
                    read => read?,
                };
                snapshot = Snapshot {
                    older_permits: copy.older_permits,
                    ..self.snapshot(&change.name, copy.revision, copy.keys)
                };
            }
            snapshots.push(snapshot);
        }
        Ok(Committed { is_applied, snapshots })
    }

    /// Adds the keys that a transaction has written at the revision `written` to the first keys of a name.
    ///
    /// That is enough for a caller that is refused because of unrelated keys, and must only remove its entry again.
    async fn with_own_keys(
        &self,
        prefix: &str,
        mut keys: Vec<KeyValue>,
        written: Option<i64>,
    ) -> Result<Vec<KeyValue>, StepError> {
        let Some(revision) = written else { return Ok(keys) };
        let request = RangeRequest {
            revision,
            min_mod_revision: revision,
            ..RangeRequest::prefix(prefix)
        };
        let own = self.send_retryable(request).await;

        keys.retain(|key| key.mod_revision != revision);
        keys.extend(own.map_err(|error| StepError::possible(error.cause))?.kvs);
        Ok(keys)
    }

    /// Returns the keys of a name from its mirror, once the mirror has caught up with the census.
    async fn read_mirror(&self, change: &NameChange, mut census: KeyCensus) -> Result<MirrorCopy, StepError> {
        let mirror = self.mirror(&change.name);
        let timeout = self.reply_timeout();
        let mirrored = mirror.revision(timeout).await?;

        // The mirror may be behind although it has the right number of keys, if it has missed one addition and one
        // removal. So ask the server for the name's newest write after `mirrored`, and wait for that write too. This
        // request is unnecessary in three cases:
        //
        // - The caller accepts an old state (`may_lag`).
        // - The caller's own transaction made the newest write, so the census has its revision.
        // - The mirror has already reached the revision of the census.
        if !change.may_lag && census.changed.is_none() && mirrored < census.revision {
            let newest = RangeRequest::newest_after(&mirror.prefix, mirrored);
            let found = self.send_retryable(newest).await?;
            census = KeyCensus {
                revision: found.header.revision,
                keys: found.count,
                changed: found.kvs.first().map(|newest| newest.mod_revision),
            };
        }

        mirror.read(census, change.excerpt_for.as_ref(), timeout).await
    }
}

/// Whether a change adds the only entry that a caller of a lock or a candidate has.
fn joins_lock(change: &NameChange) -> bool {
    let is_lock = |entry: &NewEntry| matches!(entry.role, Role::Mutex | Role::Reader | Role::Writer | Role::Candidate);
    change.remove.is_empty() && matches!(&change.add[..], [entry] if is_lock(entry) && entry.position.is_none())
}

/// Whether the first keys of a name are enough to report it as busy.
///
/// That is so if they are all entries of locks. Otherwise they belong to a semaphore, a barrier or a latch (which has
/// only a record). Such an object may have expired, and the caller then needs all its keys to delete it.
fn has_only_locks(some: &Snapshot) -> bool {
    let is_lock = |entry: &Entry| !matches!(entry.role.kind(), ObjectKind::Semaphore | ObjectKind::Barrier);
    some.record.is_none() && some.entries.iter().all(is_lock)
}
