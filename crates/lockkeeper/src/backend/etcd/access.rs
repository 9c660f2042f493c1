//! The calls on etcd that need no session: reading, listing and watching names, and removing entries.
//!
//! The engine uses them through the trait `NameAccess`, for example for inspections and forced releases. A session
//! passes its own removals to this module too.
//!
//! A key can outlast an entry, because a keeper reuses a few keys, its *slots*, for one entry after another. A late
//! removal of an old entry must not delete its successor. So a removal is normally a transaction, which deletes the key
//! only if it still belongs to that entry (`still_exists`).
//!
//! These calls must also work when etcd is *full*, which means that its database has reached its space quota. A full
//! etcd cannot open a session. Older versions then also refuse the transaction of a removal, but still accept a plain
//! deletion. So a removal falls back to reading the key and then deleting it.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::try_join_all;

use super::client::EtcdClient;
use super::keys::StoredKey;
use super::messages::{Compare, DeleteRequest, RangeRequest, RequestOp, TxnRequest};
use super::txn::MAX_OPERATIONS;
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::{NameAccess, NameChange, SessionFuture, WatchEvent};
use crate::base::name::Name;
use crate::engine::{Cause, Cursor, Freshness, Page, StepError};
use crate::error::Refusal;

impl NameAccess for EtcdClient {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.read_name(name).boxed()
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.inspect_name(name).boxed()
    }

    fn look<'a>(&'a self, names: &'a [Name], freshness: Freshness) -> SessionFuture<'a, Vec<Snapshot>> {
        Box::pin(async move {
            Ok(self
                .read_names(&NameChange::reads(names, freshness), Vec::new())
                .await?
                .snapshots)
        })
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        self.watch(seen, Vec::new())
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        self.list_names(prefix, cursor).boxed()
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        Box::pin(async move {
            let mut removed = 0;

            // A chunk is one transaction, with a nested transaction for each entry. etcd counts the outer operations
            // together with those of one nested transaction, here its one deletion. So a chunk has one entry less than
            // the limit.
            for chunk in entries.chunks(MAX_OPERATIONS - 1) {
                removed += match self.remove_chunk(chunk).await {
                    // An earlier chunk has removed entries, so the call has had an effect.
                    Err(error) if removed > 0 => return Err(StepError::possible(error.cause)),
                    result => usize::try_from(result?).unwrap_or(0),
                };
                for entry in chunk {
                    self.slots.free(StoredKey::of(entry));
                }
            }
            Ok(removed)
        })
    }
}

impl EtcdClient {
    /// Removes entries in one transaction, into which they must all fit. Returns how many of them existed.
    async fn remove_chunk(&self, entries: &[Entry]) -> Result<i64, StepError> {
        if let [entry] = entries {
            return self.remove_one(entry).await;
        }

        let removals = entries.iter().map(removal).map(RequestOp::transaction).collect();
        match self.write(TxnRequest::authorised(removals)).await {
            Ok(response) => {
                let deletions = response.flatten().into_iter().filter_map(|one| one.delete);
                Ok(deletions.map(|deletion| deletion.deleted).sum())
            }
            Err(error) if is_full(&error) => {
                let deleted = try_join_all(entries.iter().map(|entry| self.delete(entry))).await?;
                Ok(deleted.iter().sum())
            }
            Err(error) => Err(error),
        }
    }

    /// Removes one entry, and returns 1 if it existed.
    ///
    /// The removal may be sent in one transaction with the concurrent requests of other callers (`group.rs`).
    async fn remove_one(&self, entry: &Entry) -> Result<i64, StepError> {
        let (prefix, _) = self.root.split(entry.key.as_bytes()).unwrap_or_default();
        match self.transact(&[prefix], removal(entry)).await {
            Ok(response) => Ok(response.succeeded.into()),
            Err(error) if is_full(&error) => match self.delete(entry).await? {
                // The fallback found the entry gone. But the failed transaction may itself have deleted it: etcd can
                // apply the write that exceeds its quota, and still reply with an error. Returning 0 would then wrongly
                // say that the entry had been lost before, so return the error.
                //
                // `free` is true only while the entry still has its slot. So this happens once, and a retry does return
                // 0.
                0 if self.slots.free(StoredKey::of(entry)) => Err(error),
                deleted => Ok(deleted),
            },
            Err(error) => Err(error),
        }
    }

    /// Removes an entry from a full server: reads its key, and deletes the key if it still belongs to this entry.
    ///
    /// The two requests are not atomic. That is safe while the server stays full, because no new entry can take the key
    /// between them.
    async fn delete(&self, entry: &Entry) -> Result<i64, StepError> {
        let stored = StoredKey::of(entry);
        let found = self.send_retryable(RangeRequest::key(stored.key)).await?.kvs.pop();

        // The same three cases as in `still_exists`.
        let is_same = found.is_some_and(|found| match stored.value {
            Some(value) => found.value == value.as_bytes(),
            None => !entry.is_foreign || found.create_revision == entry.position,
        });
        if !is_same {
            return Ok(0);
        }

        // This deletion has no condition. If it were delayed until the server has space again, it could delete a later
        // entry in the same slot. So the keeper abandons all its slots, and gives later entries new keys.
        self.slots.reset();
        let key = stored.key.to_owned();
        Ok(self.write(DeleteRequest { key }).await?.deleted)
    }
}

/// A transaction that deletes the entry's key, if the key still belongs to that entry.
fn removal(entry: &Entry) -> TxnRequest {
    let deletion = RequestOp::delete(StoredKey::of(entry).key);
    TxnRequest::new(vec![still_exists(entry)], vec![deletion], Vec::new())
}

/// Whether the server is out of space. Older versions then refuse transactions, but still accept a plain deletion.
const fn is_full(error: &StepError) -> bool {
    matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _))
}

/// The condition that this very entry still exists. Keys are reused, so the key alone may belong to a later entry.
pub(super) fn still_exists(entry: &Entry) -> Compare {
    let StoredKey { key, value } = StoredKey::of(entry);
    match value {
        // The key is one of a keeper's slots. Each entry in a slot has a different value.
        Some(value) => Compare::has_value(key, value),
        // The entry is *foreign*: it belongs to another library, such as etcd's Go client, which uses the same key
        // again for its next entry. The revision at which the key was created tells the two apart, and `position` holds
        // that revision.
        None if entry.is_foreign => Compare::created_at(key, entry.position),
        // The entry is Lockkeeper's, but not in a slot. Such a key is used only once, so its existence is enough. A
        // job's mark is the exception: each new mark of the job overwrites the same key.
        None => Compare::exists(key),
    }
}
