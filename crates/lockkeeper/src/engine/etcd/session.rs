//! A session, and the changes that a keeper makes in it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{FutureExt, TryFutureExt};

use super::client::EtcdClient;
use super::feed::Feeds;
use super::lease::SessionLease;
use super::messages::{Compare, DeleteRequest, RangeRequest, RequestOp, RevokeRequest, TxnRequest};
use super::txn::MAX_OPERATIONS;
use super::watch::EntryWatch;
use super::{keys, status};
use crate::base::clock::Clock;
use crate::base::name::Name;
use crate::engine::consensus::session::{Committed, NameChange, Session, SessionFuture, WatchEvent};
use crate::engine::consensus::snapshot::{Entry, Role, Snapshot};
use crate::engine::{Cause, Cursor, Page, SessionProof, StepError};
use crate::error::Refusal;

#[derive(Debug)]
pub(super) struct EtcdSession {
    client: Arc<EtcdClient>,
    /// The first lease, which is part of each key.
    id: i64,
    lease: SessionLease,
    feeds: Arc<Feeds>,
    /// The number in the key of the next entry.
    next_number: AtomicU64,
}

impl EtcdSession {
    pub(super) async fn open(client: Arc<EtcdClient>, clock: Arc<dyn Clock>) -> Result<Self, StepError> {
        let lease = SessionLease::open(&client, clock).await?;
        Ok(Self {
            id: lease.fence.lease(),
            lease,
            feeds: Arc::default(),
            next_number: AtomicU64::new(1),
            client,
        })
    }

    fn note_failure(&self, error: &StepError) {
        if status::is_lease_gone(error) {
            self.lease.proof.mark_gone();
        }
    }

    async fn transact(&self, changes: &[NameChange]) -> Result<Committed, StepError> {
        let (mut conditions, mut writes, mut reads) = (Vec::new(), Vec::new(), Vec::new());
        for change in changes {
            let prefix = self.client.root.prefix(&change.name);
            add_conditions(&mut conditions, &prefix, change);
            self.add_writes(&mut writes, &prefix, change);
            reads.push(RequestOp::read(RangeRequest::prefix(&prefix)));
        }
        let response = match changes {
            _ if !writes.is_empty() => {
                self.lease
                    .fence
                    .transact(&self.client, &conditions, &writes, &reads)
                    .await?
            }
            [change] if conditions.is_empty() => {
                let snapshots = vec![self.client.read_name(&change.name, false).await?];
                return Ok(Committed {
                    is_applied: true,
                    snapshots,
                });
            }
            _ => {
                self.client
                    .read(TxnRequest::new(conditions, reads.clone(), reads))
                    .await?
            }
        };
        let (is_applied, revision, mut snapshots) = (response.succeeded, response.header.revision, Vec::new());
        let mut responses = response.flatten().into_iter();
        for change in changes {
            let Some(found) = responses.find_map(|response| response.range) else {
                return Err(StepError::possible(Cause::Unreachable(
                    "the reply is incomplete".to_owned(),
                )));
            };
            snapshots.push(self.client.snapshot(&change.name, revision, found.kvs, false).await);
        }
        Ok(Committed { is_applied, snapshots })
    }

    fn add_writes(&self, writes: &mut Vec<RequestOp>, prefix: &str, change: &NameChange) {
        writes.extend(change.remove.iter().map(|entry| RequestOp::delete(&entry.key)));
        for entry in &change.add {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let key = keys::entry_key(prefix, self.id, number, entry);
            writes.push(RequestOp::put(key, entry.text.as_deref().unwrap_or_default(), self.id));
        }
        writes.extend(change.record.as_ref().map(|record| match record {
            Some(text) if change.is_record_ephemeral => RequestOp::put(keys::record_key(prefix), text, self.id),
            Some(text) => RequestOp::put(keys::record_key(prefix), text, 0),
            None => RequestOp::delete(&keys::record_key(prefix)),
        }));
    }

    /// Removes as many entries as fit into one transaction.
    async fn remove_group(&self, entries: &[Entry]) -> Result<i64, StepError> {
        if let [entry] = entries
            && entry.role == Role::Cooldown
        {
            return self.client.remove_cooldown(entry).await.map(i64::from);
        }
        let has_foreign = entries.iter().any(|entry| entry.is_foreign);
        if has_foreign || entries.len() > 1 {
            let removal = |entry| RequestOp::nested(vec![still_exists(entry)], vec![RequestOp::delete(&entry.key)]);
            let request = TxnRequest::new(Vec::new(), entries.iter().map(removal).collect(), Vec::new());
            match self.client.write(request).await {
                Ok(response) => {
                    return Ok(response
                        .flatten()
                        .into_iter()
                        .filter_map(|one| Some(one.delete?.deleted))
                        .sum());
                }
                // Older servers refuse all transactions when they are full, but no plain deletion.
                Err(error) if !has_foreign && matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _)) => {}
                Err(error) => return Err(error),
            }
        }
        let delete = |entry: &Entry| self.client.write(DeleteRequest { key: entry.key.clone() });
        let responses = try_join_all(entries.iter().map(delete)).await?;
        Ok(responses.iter().map(|response| response.deleted).sum())
    }
}

fn add_conditions(conditions: &mut Vec<Compare>, prefix: &str, change: &NameChange) {
    if change.if_empty {
        conditions.push(Compare::nothing_under(prefix));
    }
    if let Some(version) = change.if_record {
        conditions.push(Compare::written_at(
            &keys::record_key(prefix),
            version.unwrap_or(0).cast_signed(),
        ));
    }
    conditions.extend(change.remove.iter().map(still_exists));
}

fn still_exists(entry: &Entry) -> Compare {
    if entry.is_foreign {
        // Go's client uses the same key again for its next entry.
        Compare::created_at(&entry.key, entry.position)
    } else {
        Compare::exists(&entry.key)
    }
}

impl Session for EtcdSession {
    fn proof(&self) -> &Arc<SessionProof> {
        &self.lease.proof
    }

    fn has_added(&self, entry: &Entry) -> bool {
        keys::lease_of(&entry.key) == Some(self.id)
    }

    fn heartbeat(&self) -> SessionFuture<'_, ()> {
        self.lease
            .renew(&self.client)
            .inspect_err(|error| self.note_failure(error))
            .boxed()
    }

    fn commit<'a>(&'a self, changes: &'a [NameChange]) -> SessionFuture<'a, Committed> {
        self.transact(changes)
            .inspect_err(|error| self.note_failure(error))
            .boxed()
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        Box::pin(async move {
            let mut removed = 0;
            let alike = entries.chunk_by(|one, next| one.role != Role::Cooldown && next.role != Role::Cooldown);
            let groups: Vec<_> = alike.flat_map(|alike| alike.chunks(MAX_OPERATIONS - 1)).collect();
            for group in groups {
                removed += match self.remove_group(group).await {
                    Err(error) if removed > 0 => return Err(StepError::possible(error.cause)),
                    result => usize::try_from(result?).unwrap_or(0),
                };
            }
            Ok(removed)
        })
    }

    fn settle(&self) -> SessionFuture<'_, ()> {
        self.lease
            .fence
            .settle(&self.client)
            .inspect_err(|error| self.note_failure(error))
            .boxed()
    }

    fn add_cooldown<'a>(&'a self, entry: &'a Entry, length: Duration) -> SessionFuture<'a, bool> {
        self.client.add_cooldown(entry, length).boxed()
    }

    fn watch(self: Arc<Self>, seen: Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        EntryWatch::new(seen, entries)
            .wait(Arc::clone(&self.client), Arc::clone(&self.feeds))
            .boxed()
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.client.read_name(name, true).boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        self.client.list(prefix, cursor).boxed()
    }

    fn close(&self) -> SessionFuture<'_, ()> {
        Box::pin(async move {
            match self
                .client
                .write(RevokeRequest {
                    id: self.lease.fence.lease(),
                })
                .await
            {
                Err(error) if !status::is_lease_gone(&error) => return Err(error),
                _ => self.lease.proof.mark_gone(),
            }
            Ok(())
        })
    }
}
