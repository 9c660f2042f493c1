//! Merges one keeper's concurrent requests for a semaphore's permits into one transaction: a [group](super::grouping).
//!
//! Separate transactions would be wasteful in two ways. Each would return a snapshot of all permits. Also, a caller
//! acquires a permit by adding an entry for it, and removes that entry again if the semaphore turns out to be full. If
//! a hundred local callers saw the same free permit, they would all add an entry, and all but one would have to remove
//! theirs.
//!
//! So a keeper has only one such transaction in flight for each name and session. The changes that arrive meanwhile
//! share the next transaction and its snapshot. That transaction adds only as many permits as the callers have seen
//! free.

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

/// The changes that wait for a transaction. Each key has one task that sends its transactions (`send_merged`), and is
/// in the map for as long as that task runs.
pub(super) type MergeQueues = HashMap<MergeKey, Grouping<PendingChange>>;

/// A name and the timeout of a session. Callers with different leases cannot share a transaction.
type MergeKey = (Name, Duration);

/// Whether a change was applied, and the name's snapshot. The slice has one element, except that it may be empty for a
/// change that only removes entries.
pub(super) type MergedReply = (bool, Arc<[Snapshot]>);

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
    /// The permit ids of all callers, concatenated as in an owner id. The snapshot must list the permits with these
    /// ids.
    ids: String,
    /// The reply channel of each caller, and whether the transaction includes its writes. The others only get the
    /// snapshot.
    callers: Vec<(ReplySender<MergedReply>, bool)>,
}

impl SessionEngine {
    /// Commits a change together with those of other local callers. It must not write the record, and may add only
    /// permits.
    ///
    /// `free` is how many permits the caller has seen available. The change is left out if the transaction would then
    /// add more than that. It is also not applied if the condition of another change in the transaction fails.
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
        // The 1 is the most sending tasks for this queue. `push` returns true if that task must be started.
        if queue.push(pending, 1) {
            task::spawn(&self.runtime, self.shared().send_merged(key));
        }
        reply_of(committed)
    }

    async fn send_merged(self: Arc<Self>, key: MergeKey) {
        while let Some(transaction) = self.next_transaction(&key) {
            transaction.send().await;
            // The callers that have just got their snapshot will add their permits next. Let them all run first, so
            // that they share the next transaction.
            yield_now().await;
        }
    }

    fn next_transaction(&self, key: &MergeKey) -> Option<MergedTransaction> {
        let mut queues = lock(&self.merge_queues);
        let queue = queues.get_mut(key)?;
        // The queue's only sending task ends when no change waits.
        if !queue.keeps_sender(1) {
            queues.remove(key);
            return None;
        }
        let transaction = MergedTransaction {
            session: Arc::clone(&queue.waiting.front()?.session),
            change: NameChange {
                // The read may be out of date only if every caller allows that. `add` clears this otherwise.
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

    /// A change can join if it has the same session, does not require another version of the record, and does not make
    /// the transaction too large.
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
        // A release is always included, and new permits only while they fit into `free`. A mere read has no writes to
        // include.
        let is_included = match change.add.len() {
            0 => !change.remove.is_empty(),
            added => merged.add.len() + added <= free,
        };
        // `excerpt_for` is the caller's owner id. It tells the store which permits the snapshot must list, because a
        // store may merely count the older ones.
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
        // A lone release needs no snapshot, so a plain removal saves reading all the other permits.
        let result: Result<MergedReply, _> = if callers.len() == 1 && change.add.is_empty() && writes(&change) > 0 {
            let removed = session.remove(&change.remove).await;
            removed.map(|removed| (removed == change.remove.len(), Vec::new().into()))
        } else {
            let committed = session.commit(from_ref(&change)).await;
            committed.map(|committed| (committed.is_applied, committed.snapshots.into()))
        };
        // The reply for the callers whose writes were not included. Nothing of theirs was applied, so even an error had
        // no effect for them.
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
