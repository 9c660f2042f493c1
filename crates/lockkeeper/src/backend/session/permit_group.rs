//! Merges one keeper's concurrent requests for a semaphore's permits into one transaction: a [group](super::grouping).
//!
//! A caller acquires a permit in two rounds. It first reads a snapshot, to see whether a permit is free. It then adds
//! an entry for the permit, and gets a new snapshot. If that shows that others were faster and the semaphore is full,
//! the caller removes its entry again.
//!
//! With a transaction for each caller, this would be wasteful in two ways. Each transaction would read the same
//! permits. And if a hundred local callers saw the same free permit, all would add an entry, and 99 would have to
//! remove theirs.
//!
//! So a keeper has only one such transaction in flight for each name and session. The changes that arrive meanwhile
//! share the next transaction and its snapshot. That transaction adds only as many permits as the callers have seen
//! free. The holders of a crowded semaphore check their permits in these transactions too.

use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::contender::ReplySender;
use super::grouping::{Group, Grouping};
use super::snapshot::Snapshot;
use super::store::{Committed, MAX_ENTRIES_PER_COMMIT, NameChange, Session, SessionFuture};
use super::{SessionEngine, reply_of};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::base::{lock, task};
use crate::engine::StepError;

const MAX_SENDERS: usize = 1;

/// The changes that wait for a transaction, in one queue for each name and session.
///
/// One task (`send_merged`) sends the transactions of each queue. The queue is in the map for as long as that task
/// runs.
pub(super) type MergeQueues = HashMap<MergeKey, Grouping<PendingChange>>;

/// Callers with different leases have different sessions, and so cannot share a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct MergeKey {
    name: Name,
    session_timeout: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct MergedReply {
    pub(super) is_applied: bool,
    /// The name's one snapshot, or none if the transaction only removed the entries of a single caller.
    pub(super) snapshots: Arc<[Snapshot]>,
}

impl From<Committed> for MergedReply {
    fn from(committed: Committed) -> Self {
        Self {
            is_applied: committed.is_applied,
            snapshots: committed.snapshots.into(),
        }
    }
}

#[derive(Debug)]
pub(super) struct PendingChange {
    session: Arc<dyn Session>,
    change: NameChange,
    /// How many permits the caller has seen available.
    free: usize,
    reply: ReplySender<MergedReply>,
}

struct MergedTransaction {
    session: Arc<dyn Session>,
    change: NameChange,
    /// The permit ids of all callers, concatenated so that they form one owner id. It becomes the transaction's
    /// `excerpt_for`, which makes the snapshot list these permits.
    ids: String,
    callers: Vec<MergedCaller>,
}

struct MergedCaller {
    reply: ReplySender<MergedReply>,
    /// Whether the transaction includes this caller's writes. Otherwise the caller only gets the snapshot.
    is_included: bool,
}

impl SessionEngine {
    /// Commits `change` together with those of other local callers. The change must not write the name's record, and
    /// the only entries that it may add are permits.
    ///
    /// `free` is how many permits the caller has seen available. In two cases the reply says that the change was not
    /// applied, and only brings the caller a new snapshot:
    ///
    /// - Together with the permits of earlier callers in the transaction, it would add more than `free`.
    /// - A condition of any change in the transaction fails, for example because the record has a new version. The
    ///   store then applies none of the changes.
    pub(super) fn commit_merged(
        &self,
        session: &Arc<dyn Session>,
        change: NameChange,
        free: usize,
    ) -> SessionFuture<'static, MergedReply> {
        let session = Arc::clone(session);
        let (reply, committed) = oneshot::channel();
        let key = MergeKey {
            name: change.name.clone(),
            session_timeout: session.proof().timeout,
        };

        let mut queues = lock(&self.merge_queues);
        let queue = queues.entry(key.clone()).or_insert_with(Grouping::new);
        let pending = PendingChange {
            session,
            change,
            free,
            reply,
        };
        if queue.push(pending, MAX_SENDERS) {
            task::spawn(&self.runtime, self.shared().send_merged(key));
        }
        reply_of(committed)
    }

    async fn send_merged(self: Arc<Self>, key: MergeKey) {
        while let Some(transaction) = self.next_transaction(&key) {
            transaction.send().await;
            // Callers that have just seen a free permit in their snapshot will next ask to add it. Let them all run
            // first, so that those changes share the next transaction.
            yield_now().await;
        }
    }

    fn next_transaction(&self, key: &MergeKey) -> Option<MergedTransaction> {
        let mut queues = lock(&self.merge_queues);
        let queue = queues.get_mut(key)?;
        if !queue.keeps_sender(MAX_SENDERS) {
            queues.remove(key);
            return None;
        }

        let transaction = MergedTransaction {
            session: Arc::clone(&queue.waiting.front()?.session),
            change: NameChange {
                may_lag: true,
                ..NameChange::of(&key.name)
            },
            ids: String::new(),
            callers: Vec::new(),
        };
        Some(queue.fill(transaction))
    }
}

impl Group for MergedTransaction {
    type Call = PendingChange;

    /// A change can join if all of this holds:
    ///
    /// - It has the same session.
    /// - It does not require a different version of the record than the transaction does.
    /// - The writes of both together fit into one commit. The size is not checked if either has no writes, so that an
    ///   empty transaction accepts any change.
    fn has_room_for(&self, next: &PendingChange) -> bool {
        let own = writes(&self.change);
        let other = writes(&next.change);
        let versions = self.change.if_record.zip(next.change.if_record);
        Arc::ptr_eq(&self.session, &next.session)
            && versions.is_none_or(|(own, other)| own == other)
            && (own == 0 || other == 0 || own + other <= MAX_ENTRIES_PER_COMMIT)
    }

    fn add(
        &mut self,
        PendingChange {
            change, free, reply, ..
        }: PendingChange,
    ) {
        let merged = &mut self.change;

        // A release is always included, and new permits only while they fit into `free`. A mere read has no writes to
        // include.
        let is_included = match change.add.len() {
            0 => !change.remove.is_empty(),
            added => merged.add.len() + added <= free,
        };

        // `excerpt_for` is the caller's owner id, which consists of its permit ids. A store may only count the older
        // permits instead of listing them, so it must be told which permits the callers need to see.
        self.ids.extend(change.excerpt_for.iter().map(Owner::as_str));
        merged.may_lag &= change.may_lag;
        if is_included {
            merged.if_record = merged.if_record.or(change.if_record);
            merged.add.extend(change.add);
            merged.remove.extend(change.remove);
        }
        self.callers.push(MergedCaller { reply, is_included });
    }
}

impl MergedTransaction {
    async fn send(self) {
        let Self {
            session,
            mut change,
            ids,
            callers,
        } = self;
        change.excerpt_for = Some(Owner::from_text(&ids));

        // If the only caller just removes entries, it needs no snapshot. `remove` then saves reading all other permits.
        let result: Result<MergedReply, _> = if callers.len() == 1 && change.add.is_empty() && writes(&change) > 0 {
            let removed = session.remove(&change.remove).await;
            removed.map(|removed| MergedReply {
                is_applied: removed == change.remove.len(),
                snapshots: Arc::new([]),
            })
        } else {
            session.commit(from_ref(&change)).await.map(MergedReply::from)
        };

        // The reply for the callers whose writes were not included. Nothing of theirs was applied, so even an error had
        // no effect for them.
        let read = result
            .clone()
            .map(|reply| MergedReply {
                is_applied: false,
                ..reply
            })
            .map_err(|error| StepError::none(error.cause));
        for MergedCaller { reply, is_included } in callers {
            drop(reply.send(if is_included { result.clone() } else { read.clone() }));
        }
    }
}

fn writes(change: &NameChange) -> usize {
    change.add.len() + change.remove.len()
}
