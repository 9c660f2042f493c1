//! A session, and the changes that a keeper makes in it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};

use super::access::still_exists;
use super::client::EtcdClient;
use super::feed::Feeds;
use super::lease::SessionLease;
use super::messages::{Compare, RangeRequest, RequestOp, TimeToLiveRequest, TxnRequest};
use super::watch::EntryWatch;
use super::{keys, status};
use crate::base::clock::Clock;
use crate::base::name::Name;
use crate::engine::consensus::session::{Committed, NameAccess, NameChange, Session, SessionFuture, WatchEvent};
use crate::engine::consensus::snapshot::{Entry, Snapshot};
use crate::engine::{Cause, Cursor, Page, SessionProof, StepError};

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

impl NameAccess for EtcdSession {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        NameAccess::read(&*self.client, name)
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.client.inspect(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        self.client.list(prefix, cursor)
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        self.client.remove(entries)
    }
}

impl Session for EtcdSession {
    fn proof(&self) -> &Arc<SessionProof> {
        &self.lease.proof
    }

    fn has_added(&self, entry: &Entry) -> bool {
        keys::lease_of(&entry.key) == Some(self.id)
    }

    fn entries(&self) -> SessionFuture<'_, Vec<(Name, Entry)>> {
        Box::pin(async {
            let (client, id) = (&self.client, self.lease.fence.lease());
            let (connection, request) = (client.connection().await?, TimeToLiveRequest { id, keys: true });
            let found = client.supervise(&connection, connection.call(&request).boxed()).await?;
            let entries = found.keys.iter().filter_map(|key| client.root.entry_of(key, id));
            Ok(entries.collect())
        })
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

    fn close(&self) -> SessionFuture<'_, ()> {
        self.lease.end(&self.client).boxed()
    }
}
