//! A session on etcd: implements the trait `Session`, and turns the engine's changes into etcd transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tokio::runtime::Handle;

use super::access::still_exists;
use super::client::EtcdClient;
use super::keys::StoredKey;
use super::lease::SessionLease;
use super::messages::{Compare, RangeRequest, RequestOp, TimeToLiveRequest, TxnRequest};
use super::txn::{MAX_OPERATIONS, NEVER_WRITTEN, NO_LEASE};
use super::{EtcdCluster, keys, status};
use crate::backend::recipes::store::signed;
use crate::backend::session::snapshot::{Entry, SHORT_QUEUE, Snapshot, TokenBlock};
use crate::backend::session::store::{
    Committed, NameAccess, NameChange, RecordWrite, Session, SessionFuture, WatchEvent,
};
use crate::base::name::Name;
use crate::base::task;
use crate::engine::{Cause, Cursor, Freshness, Page, SessionProof, StepError};
use crate::error::Effect;

/// An unattended session has the term of its lease in the bits of its entries' numbers from this one on.
const TERM_SHIFT: u32 = 32;

#[derive(Debug)]
pub(super) struct EtcdSession {
    pub(super) client: Arc<EtcdClient>,
    heartbeat_client: Arc<EtcdClient>,
    /// The id of the session's first lease. It identifies the session in descriptions, even after that lease has been
    /// replaced.
    id: i64,
    lease: SessionLease,
    /// The number in the description of the next entry.
    next_number: AtomicU64,
}

impl EtcdSession {
    pub(super) async fn open(cluster: &EtcdCluster, timeout: Duration) -> Result<Self, StepError> {
        let lease = SessionLease::open(&cluster.client, timeout, Arc::clone(&cluster.clock)).await?;
        Ok(Self {
            id: lease.fence.lease(),
            lease,
            next_number: AtomicU64::new(1),
            client: Arc::clone(&cluster.client),
            heartbeat_client: Arc::clone(&cluster.heartbeat_client),
        })
    }

    /// Nobody replaces the lease of such a session after an election, so its entries must show other keepers its term.
    pub(super) async fn open_unattended(cluster: &EtcdCluster, timeout: Duration) -> Result<Self, StepError> {
        let mut session = Self::open(cluster, timeout).await?;
        *session.next_number.get_mut() += session.lease.term() << TERM_SHIFT;
        Ok(session)
    }

    /// Awaits requests. If the server replies that the lease does not exist, it marks the session as gone.
    async fn with_lease<T>(&self, requests: impl Future<Output = Result<T, StepError>>) -> Result<T, StepError> {
        let result = requests.await;
        if result.as_ref().is_err_and(status::is_lease_gone) {
            self.lease.proof.mark_gone();
        }
        result
    }

    /// Commits the changes in one transaction, and updates the table of slots according to the result.
    async fn transact(&self, changes: &[NameChange]) -> Result<Committed, StepError> {
        let client = &self.client;
        let fence = &self.lease.fence;

        let mut plan = TransactionPlan::default();
        let prefixes: Vec<_> = changes.iter().map(|change| client.root.prefix(&change.name)).collect();
        for (change, prefix) in changes.iter().zip(&prefixes) {
            add_conditions(&mut plan.conditions, prefix, change);
            self.add_writes(&mut plan, prefix, change);
        }

        let TransactionPlan {
            mut conditions,
            writes,
            in_slots,
        } = plan;
        if writes.is_empty() {
            return client.read_names(changes, conditions).await;
        }
        let has_conditions = !conditions.is_empty();

        // An entry's position in the queue is its key's create revision. Overwriting a key keeps that revision, so a
        // new entry would inherit the old one's position. Each new entry therefore requires that its slot's key does
        // not exist.
        conditions.extend(
            in_slots
                .iter()
                .map(|slot| Compare::created_at(&slot.key, NEVER_WRITTEN)),
        );

        let prefixes: Vec<_> = prefixes.iter().map(String::as_str).collect();
        let reads: Vec<_> = prefixes
            .iter()
            .map(|prefix| RequestOp::read(client.first_keys(prefix)))
            .collect();
        let result = fence.transact(client, &prefixes, &conditions, &writes, &reads).await;

        match &result {
            Ok(response) if response.succeeded => {
                // The removed entries free their slots. A move keeps its keys, so it frees none.
                let removed = changes
                    .iter()
                    .filter(|change| !change.is_move)
                    .flat_map(|change| &change.remove);
                for entry in removed {
                    client.slots.free(StoredKey::of(entry));
                }
            }
            // A condition has failed, and the only ones were those on the slots. So a slot's key already existed.
            // Either a restored backup has brought back an old entry, or this request has run twice. `reset` switches
            // to keys that were never used, so that the retry does not fail in the same way.
            Ok(_) if !has_conditions => {
                client.slots.reset();
                return Err(StepError::possible(Cause::Unreachable(
                    "a new key already exists".to_owned(),
                )));
            }
            // The entries may still be added, so their slots cannot be reused. But if they never are, no removal would
            // free those slots.
            Err(error) if error.effect == Effect::Possible && !in_slots.is_empty() => client.slots.reset(),
            // No entry was added to a slot, so the reserved slots are free again.
            _ => {
                for ReservedSlot { key, value } in &in_slots {
                    client.slots.free(StoredKey {
                        key,
                        value: Some(value),
                    });
                }
            }
        }

        client.transacted(changes, result?).await
    }

    /// Adds the writes of one change to the plan, and reserves a slot for each new entry that needs one.
    ///
    /// The writes name `self.id` as their lease. The fence replaces that with the current lease when it sends them.
    fn add_writes(&self, plan: &mut TransactionPlan, prefix: &str, change: &NameChange) {
        let TransactionPlan { writes, in_slots, .. } = plan;
        let removed = change.remove.iter().map(|entry| StoredKey::of(entry).key);
        if change.is_move {
            // A move keeps the keys, and only attaches them to this session's lease. With new keys, etcd's Go client
            // would take the deletion of the old key for a release, and the new key for a new waiter.
            return writes.extend(removed.map(|key| RequestOp::change_lease(key.to_owned(), self.id)));
        }
        writes.extend(removed.clone().map(RequestOp::delete));

        let slots = &self.client.slots;
        for entry in &change.add {
            let folder = keys::folder(prefix, entry.role);
            let description = keys::description(self.id, self.next_number.fetch_add(1, Ordering::Relaxed), entry);
            if !keys::uses_slots(entry.role) {
                let text = entry.text.as_deref().unwrap_or_default();
                writes.push(RequestOp::put(folder + &description, text, self.id));
                continue;
            }

            let mut key = slots.take(&folder, &description);
            // `take` may return the key of an entry that this same change removes, if a forced release has already
            // freed that slot in the table. etcd refuses a transaction that both deletes and writes one key, so switch
            // to keys that were never used.
            if removed.clone().any(|removed| removed == key) {
                slots.reset();
                key = slots.take(&folder, &description);
            }
            writes.push(RequestOp::put(key.clone(), &description, self.id));
            in_slots.push(ReservedSlot {
                key,
                value: description,
            });
        }

        writes.extend(change.record.as_ref().map(|record| match record {
            RecordWrite::Ephemeral(text) => RequestOp::put(keys::record_key(prefix), text, self.id),
            RecordWrite::Lasting(text) => RequestOp::put(keys::record_key(prefix), text, NO_LEASE),
            RecordWrite::Delete => RequestOp::delete(&keys::record_key(prefix)),
        }));
    }
}

impl Drop for EtcdSession {
    fn drop(&mut self) {
        self.client.slots.end_session(self.id);
    }
}

#[derive(Default)]
struct TransactionPlan {
    conditions: Vec<Compare>,
    writes: Vec<RequestOp>,
    in_slots: Vec<ReservedSlot>,
}

struct ReservedSlot {
    key: String,
    value: String,
}

/// Adds the conditions of one change. `prefix` is the common start of all keys of its name.
fn add_conditions(conditions: &mut Vec<Compare>, prefix: &str, change: &NameChange) {
    if change.if_empty {
        conditions.push(Compare::nothing_under(prefix));
    }
    if let Some(expected) = change.if_record {
        let revision = expected.version().map_or(NEVER_WRITTEN, u64::cast_signed);
        conditions.push(Compare::written_at(&keys::record_key(prefix), revision));
    }
    conditions.extend(change.remove.iter().map(still_exists));
}

impl NameAccess for EtcdSession {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.commit_one(NameChange::of(name))
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.client.inspect(name)
    }

    fn look<'a>(&'a self, names: &'a [Name], freshness: Freshness) -> SessionFuture<'a, Vec<Snapshot>> {
        self.client.look(names, freshness)
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        self.watch(seen, Vec::new())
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
        keys::lease_of(entry) == Some(self.id)
    }

    /// If this keeper waits for the name while the key still exists, `transact` switches to new keys.
    fn note_detached(&self, entries: &[Entry]) {
        for entry in entries {
            self.client.slots.free(StoredKey::of(entry));
        }
    }

    fn may_have_restarted<'a>(&'a self, entry: &'a Entry) -> SessionFuture<'a, bool> {
        Box::pin(async {
            let connection = self.client.connection().await?;
            let term = self.client.supervise(&connection, connection.probe().boxed()).await?;
            Ok(keys::number_of(entry).is_none_or(|number| number >> TERM_SHIFT != term))
        })
    }

    fn tokens_at(&self, revision: u64) -> TokenBlock {
        TokenBlock::of_transaction(revision)
    }

    fn entries(&self) -> SessionFuture<'_, Vec<(Name, Entry)>> {
        Box::pin(async {
            // Ask for the lease's TTL, because that reply also lists the keys attached to the lease. Then read their
            // values.
            let client = &self.client;
            let id = self.lease.fence.lease();
            let connection = client.connection().await?;
            let request = TimeToLiveRequest { id, keys: true };
            let found = client.supervise(&connection, connection.call(&request).boxed()).await?;

            let mut entries = Vec::new();
            for keys in found.keys.chunks(MAX_OPERATIONS) {
                let reads = keys.iter().map(|key| RequestOp::read(RangeRequest::key(key)));
                let request = TxnRequest::of(reads.collect());
                let response = client.supervise(&connection, connection.call(&request).boxed()).await?;
                let stored = response.flatten().into_iter().filter_map(|read| read.range?.kvs.pop());
                // Slots are reused. Since the listing, the key may have gone to a later entry of another session.
                let own = stored.filter(|stored| stored.lease == id);
                entries.extend(own.filter_map(|stored| client.root.entry_of(stored)));
            }
            Ok(entries)
        })
    }

    fn heartbeat(&self) -> SessionFuture<'_, ()> {
        // Heartbeats have their own connection, so the one for ordinary requests could break unnoticed while the keeper
        // is idle. `search` checks that connection, and finds another member if necessary.
        let client = Arc::clone(&self.client);
        task::spawn(&Handle::current(), async move { drop(client.search().await) });
        self.with_lease(self.lease.renew(&self.heartbeat_client)).boxed()
    }

    fn commit<'a>(&'a self, changes: &'a [NameChange]) -> SessionFuture<'a, Committed> {
        self.with_lease(self.transact(changes)).boxed()
    }

    fn settle(&self) -> SessionFuture<'_, ()> {
        self.with_lease(self.lease.fence.settle(&self.client)).boxed()
    }

    fn add_mark<'a>(&'a self, name: &'a Name, start: i64, ttl: Duration) -> SessionFuture<'a, ()> {
        self.client.add_mark(name, start, ttl).boxed()
    }

    fn is_crowded<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, bool> {
        let request = RangeRequest {
            limit: signed(SHORT_QUEUE),
            keys_only: true,
            ..RangeRequest::prefix(&self.client.root.prefix(name))
        };
        self.client.send_retryable(request).map_ok(|page| page.more).boxed()
    }

    fn watch(self: Arc<Self>, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        Arc::clone(&self.client).watch(seen, entries)
    }

    fn close(&self) -> SessionFuture<'_, ()> {
        self.lease.end(&self.client).boxed()
    }
}

#[cfg(all(test, feature = "__full-tests"))]
mod tests {
    use lockkeeper_testkit::{Ensemble, Relay, Store, wait_until};

    use super::*;
    use crate::backend::session::config::SessionConfig;
    use crate::backend::session::snapshot::Role;
    use crate::backend::session::store::NewEntry;
    use crate::backend::session::url::UrlSyntax;
    use crate::base::clock::SystemClock;
    use crate::base::owner::Owner;

    #[test(stores)]
    async fn a_lost_acquire_keeps_no_slot() {
        let server = Ensemble::shared(Store::Etcd).await;
        let relay = Relay::start(server.address(0));
        let config = SessionConfig::from_url(&server.url_of(&[relay.address()]), &UrlSyntax::ETCD).unwrap();
        let cluster = EtcdCluster::new(&config, Arc::new(SystemClock)).unwrap();
        let session = EtcdSession::open(&cluster, Duration::from_mins(1)).await.unwrap();
        let has_slot = || format!("{:?}", session.client.slots).contains("lost-acquire");

        let acquire = [NameChange {
            add: vec![NewEntry::new(&Owner::from_text("owner"), Role::Mutex)],
            ..NameChange::of(&Name::new("lost-acquire").unwrap())
        }];
        relay.hold_requests_from("lost-acquire");
        let lose_request = async {
            wait_until("the request", Duration::from_mins(1), async || {
                has_slot() && relay.held_bytes() > 0
            })
            .await;
            relay.cut();
        };

        let (result, ()) = tokio::join!(session.commit(&acquire), lose_request);
        assert_eq!(result.unwrap_err().effect, Effect::Possible);
        assert!(!has_slot());
    }
}
