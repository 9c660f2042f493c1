//! The [group](super::grouping) of one keeper's concurrent requests for the permits of a semaphore.
//!
//! Each snapshot counts all permits, and callers that saw the same free permits would all add their own. So a keeper has
//! one such transaction in flight for each name. The changes that arrive meanwhile share the next one, and its snapshot.

use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::contender::ReplySender;
use super::grouping::{Group, Grouping};
use super::snapshot::Snapshot;
use super::store::{MAX_ENTRIES_PER_COMMIT, NameChange, Session, SessionFuture};
use super::{SessionEngine, reply_of};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::base::{lock, task};
use crate::engine::StepError;

/// The changes that wait for a transaction. A name is listed while its task runs.
pub(super) type MergeQueues = HashMap<MergeKey, Grouping<PendingChange>>;

/// A name and the timeout of a session. Callers with different leases cannot share a transaction.
type MergeKey = (Name, Duration);

/// Whether a change was applied, and the name's snapshot. A change that only removes entries may get none.
pub(super) type MergedReply = (bool, Arc<[Snapshot]>);

#[derive(Debug)]
pub(super) struct PendingChange {
    session: Arc<dyn Session>,
    change: NameChange,
    free: usize,
    reply: ReplySender<MergedReply>,
}

struct MergedTransaction {
    session: Arc<dyn Session>,
    change: NameChange,
    /// The ids of the callers' permits, one after the other as in an owner id.
    ids: String,
    /// Each caller, with whether the transaction writes for it.
    callers: Vec<(ReplySender<MergedReply>, bool)>,
}

impl SessionEngine {
    /// Commits a change that writes no record, and adds only permits.
    ///
    /// It is not applied if the transaction would then add more than the `free` permits, or if the condition of another
    /// change fails.
    pub(super) fn commit_merged(
        &self,
        session: &Arc<dyn Session>,
        change: NameChange,
        free: usize,
    ) -> SessionFuture<'static, MergedReply> {
        let session = Arc::clone(session);
        let (reply, committed) = oneshot::channel();
        let key = (change.name.clone(), session.proof().timeout);
        let mut queues = lock(&self.merge_queues);
        let queue = queues.entry(key.clone()).or_insert_with(Grouping::new);
        let pending = PendingChange {
            session,
            change,
            free,
            reply,
        };
        if queue.push(pending, 1) {
            task::spawn(&self.runtime, self.shared().send_merged(key));
        }
        reply_of(committed)
    }

    async fn send_merged(self: Arc<Self>, key: MergeKey) {
        while let Some(transaction) = self.next_transaction(&key) {
            transaction.send().await;
            // Callers add their permits after a read. This lets all of them reach the next transaction.
            yield_now().await;
        }
    }

    fn next_transaction(&self, key: &MergeKey) -> Option<MergedTransaction> {
        let mut queues = lock(&self.merge_queues);
        let queue = queues.get_mut(key)?;
        if !queue.keeps_sender(1) {
            queues.remove(key);
            return None;
        }
        let transaction = MergedTransaction {
            session: Arc::clone(&queue.waiting.front()?.session),
            change: NameChange {
                may_lag: true,
                ..NameChange::of(&key.0)
            },
            ids: String::new(),
            callers: Vec::new(),
        };
        Some(queue.fill(transaction))
    }
}

impl Group for MergedTransaction {
    type Call = PendingChange;

    fn has_room_for(&self, next: &PendingChange) -> bool {
        let (own, other) = (writes(&self.change), writes(&next.change));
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
        let is_included = match change.add.len() {
            0 => !change.remove.is_empty(),
            added => merged.add.len() + added <= free,
        };
        self.ids.extend(change.excerpt_for.iter().map(Owner::as_str));
        merged.may_lag &= change.may_lag;
        if is_included {
            merged.if_record = merged.if_record.or(change.if_record);
            merged.add.extend(change.add);
            merged.remove.extend(change.remove);
        }
        self.callers.push((reply, is_included));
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
        // A removal by itself need not read all the other permits.
        let result: Result<MergedReply, _> = if callers.len() == 1 && change.add.is_empty() && writes(&change) > 0 {
            let removed = session.remove(&change.remove).await;
            removed.map(|removed| (removed == change.remove.len(), Vec::new().into()))
        } else {
            let committed = session.commit(from_ref(&change)).await;
            committed.map(|committed| (committed.is_applied, committed.snapshots.into()))
        };
        let read = result
            .clone()
            .map(|(_, snapshots)| (false, snapshots))
            .map_err(|error| StepError::none(error.cause));
        for (reply, is_included) in callers {
            drop(reply.send(if is_included { result.clone() } else { read.clone() }));
        }
    }
}

fn writes(change: &NameChange) -> usize {
    change.add.len() + change.remove.len()
}
