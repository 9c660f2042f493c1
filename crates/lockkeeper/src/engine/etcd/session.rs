//! A lease, and the changes that a keeper makes with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use futures_util::{FutureExt, TryFutureExt};

use super::client::EtcdClient;
use super::feed::Feeds;
use super::fence::SessionFence;
use super::messages::{
    Compare, DeleteRequest, GrantRequest, KeepAliveRequest, RangeRequest, RequestOp, RevokeRequest, TxnRequest,
};
use super::txn::MAX_OPERATIONS;
use super::watch::EntryWatch;
use super::{keys, status};
use crate::base::clock::{Clock, Moment};
use crate::base::name::Name;
use crate::engine::consensus::session::{Change, Committed, Session, SessionFuture, WatchEvent};
use crate::engine::consensus::snapshot::{Entry, Role, Snapshot};
use crate::engine::{Cause, Cursor, Page, SessionProof, StepError};
use crate::error::Refusal;

/// The longest lease that etcd grants.
const MAX_TTL_SECONDS: u64 = 9_000_000_000;

#[derive(Debug)]
pub(super) struct EtcdSession {
    client: Arc<EtcdClient>,
    clock: Arc<dyn Clock>,
    lease: i64,
    proof: Arc<SessionProof>,
    fence: SessionFence,
    feeds: Arc<Feeds>,
    /// The number in the key of the next entry.
    next_number: AtomicU64,
}

impl EtcdSession {
    pub(super) async fn open(client: Arc<EtcdClient>, clock: Arc<dyn Clock>) -> Result<Self, StepError> {
        client.connection().await?;
        let sent = Moment::of(&*clock);
        let lease = client.read(grant(client.config.session_timeout)).await?;
        let timeout = Duration::from_secs(lease.ttl.max(0).cast_unsigned());
        Ok(Self {
            lease: lease.id,
            proof: Arc::new(SessionProof::new(timeout, sent)),
            fence: SessionFence::new(&client, lease.id),
            feeds: Arc::default(),
            next_number: AtomicU64::new(1),
            client,
            clock,
        })
    }

    /// Renews the lease.
    ///
    /// A leader renews without asking the others, even after they have replaced it. So the renewal counts only if a
    /// majority confirms the same term. Any later leader then restarts the timeout after the request was sent.
    async fn keep_alive(&self) -> Result<(), StepError> {
        let connection = self.client.connection().await?;
        let (request, sent) = (KeepAliveRequest { id: self.lease }, Moment::of(&*self.clock));
        let both = try_join(connection.call(&request), connection.probe());
        let (lease, term) = self.client.supervise(&connection, both.boxed()).await?;
        if lease.header.raft_term != term {
            return Err(StepError::not_sent("the leader changed"));
        }
        if lease.ttl <= 0 {
            self.proof.mark_gone();
            return Err(StepError::not_sent("the session has expired or was revoked"));
        }
        self.proof.confirm(sent);
        Ok(())
    }

    fn note_failure(&self, error: &StepError) {
        if status::is_lease_gone(error) {
            self.proof.mark_gone();
        }
    }

    async fn transact(&self, changes: &[Change]) -> Result<Committed, StepError> {
        let (mut conditions, mut writes, mut reads) = (Vec::new(), Vec::new(), Vec::new());
        for change in changes {
            let prefix = self.client.root.prefix(&change.name);
            add_conditions(&mut conditions, &prefix, change);
            self.add_writes(&mut writes, &prefix, change);
            reads.push(RequestOp::read(RangeRequest::prefix(&prefix)));
        }
        let response = match changes {
            _ if !writes.is_empty() => self.fence.transact(&self.client, &conditions, &writes, &reads).await?,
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

    fn add_writes(&self, writes: &mut Vec<RequestOp>, prefix: &str, change: &Change) {
        writes.extend(change.remove.iter().map(|entry| RequestOp::delete(&entry.key)));
        for entry in &change.add {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let key = keys::entry_key(prefix, self.lease, number, entry);
            writes.push(RequestOp::put(
                key,
                entry.text.as_deref().unwrap_or_default(),
                self.lease,
            ));
        }
        writes.extend(change.record.as_ref().map(|record| match record {
            Some(text) if change.is_record_ephemeral => RequestOp::put(keys::record_key(prefix), text, self.lease),
            Some(text) => RequestOp::put(keys::record_key(prefix), text, 0),
            None => RequestOp::delete(&keys::record_key(prefix)),
        }));
    }

    /// Removes as many entries as fit into one transaction.
    async fn remove_group(&self, entries: &[Entry]) -> Result<i64, StepError> {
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

fn add_conditions(conditions: &mut Vec<Compare>, prefix: &str, change: &Change) {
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

/// The request for a lease of at least `length`. It may be repeated, because an unused lease just expires.
fn grant(length: Duration) -> GrantRequest {
    let seconds = length.as_secs().saturating_add(u64::from(length.subsec_nanos() > 0));
    GrantRequest {
        ttl: seconds.min(MAX_TTL_SECONDS).cast_signed(),
    }
}

impl Session for EtcdSession {
    fn proof(&self) -> &Arc<SessionProof> {
        &self.proof
    }

    fn has_added(&self, entry: &Entry) -> bool {
        keys::is_of_lease(&entry.key, self.lease)
    }

    fn heartbeat(&self) -> SessionFuture<'_, ()> {
        self.keep_alive().boxed()
    }

    fn commit<'a>(&'a self, changes: &'a [Change]) -> SessionFuture<'a, Committed> {
        self.transact(changes)
            .inspect_err(|error| self.note_failure(error))
            .boxed()
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        Box::pin(async move {
            let mut removed = 0;
            for group in entries.chunks(MAX_OPERATIONS - 1) {
                removed += match self.remove_group(group).await {
                    Err(error) if removed > 0 => return Err(StepError::possible(error.cause)),
                    result => usize::try_from(result?).unwrap_or(0),
                };
            }
            Ok(removed)
        })
    }

    fn settle(&self) -> SessionFuture<'_, ()> {
        self.fence
            .settle(&self.client)
            .inspect_err(|error| self.note_failure(error))
            .boxed()
    }

    /// Moves the key to a lease of its own. It keeps its create revision, so other libraries keep waiting for it.
    fn cool_down<'a>(&'a self, entry: &'a Entry, length: Duration) -> SessionFuture<'a, Option<Entry>> {
        Box::pin(async move {
            let lease = self.client.read(grant(length)).await?.id;
            let put = RequestOp::put(entry.key.clone(), &keys::cooldown_value(length), lease);
            let request = TxnRequest::new(vec![still_exists(entry)], vec![put], Vec::new());
            let cooldown = Entry {
                role: Role::Cooldown,
                time_left: Some(length),
                ..entry.clone()
            };
            Ok(self.client.write(request).await?.succeeded.then_some(cooldown))
        })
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
            match self.client.write(RevokeRequest { id: self.lease }).await {
                Err(error) if !status::is_lease_gone(&error) => return Err(error),
                _ => self.proof.mark_gone(),
            }
            Ok(())
        })
    }
}
