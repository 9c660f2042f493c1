//! The operations that a record writer has received, and that have no reply yet.
//!
//! An operation stays in the queue while its batch is being stored. After a conflict, it is thus simply part of the
//! next batch.

use std::iter::from_fn;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use super::results::KeptResults;
use crate::backend::session::contender::ReplySender;
use crate::backend::session::draft::{DraftOutcome, final_result};
use crate::base::owner::Owner;
use crate::base::random::HashSet;
use crate::engine::{Action, BarrierAction, Operation, Outcome, StepError};
use crate::error::Effect;

pub(in crate::backend::session) struct QueuedOperation {
    pub(super) operation: Operation,
    pub(super) reply: ReplySender<Outcome>,
}

impl QueuedOperation {
    /// Whether the operation need not run, because its step has timed out or was cancelled.
    ///
    /// Two kinds of operation run even so: an arrival at a barrier, and a query that will be retried.
    fn is_abandoned(&self) -> bool {
        let Self { operation, reply } = self;

        // A participant that gives up must break the barrier, which it can do only after it has arrived.
        let is_arrival = matches!(operation.action, Action::Barrier(BarrierAction::Arrive { .. }));

        // The retry of a query finds the kept result, and need not wait for a new read. The operation shares the `Arc`
        // in `requests` with its caller, so a count above 1 shows that the caller still exists.
        let is_retried_query = operation.action.is_query() && Arc::strong_count(&operation.requests) > 1;

        reply.is_closed() && !is_arrival && !is_retried_query
    }
}

#[derive(Default)]
pub(super) struct OperationQueue {
    queued: Vec<QueuedOperation>,
}

impl OperationQueue {
    pub(super) const fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    pub(super) fn actions(&self) -> impl Iterator<Item = Action> {
        self.queued.iter().map(|queued| queued.operation.action)
    }

    /// Takes all operations that have arrived. An empty queue first waits for one, for at most `idle_timeout`.
    pub(super) async fn receive(
        &mut self,
        inbox: &mut mpsc::UnboundedReceiver<QueuedOperation>,
        idle_timeout: Duration,
    ) {
        if self.is_empty()
            && let Ok(Some(first)) = timeout(idle_timeout, inbox.recv()).await
        {
            self.queued.push(first);
        }
        self.queued.extend(from_fn(|| inbox.try_recv().ok()));
    }

    /// Replies to the operations that already have a result, and drops the abandoned ones.
    pub(super) fn answer_retries(&mut self, results: &KeptResults) {
        for queued in take(&mut self.queued) {
            if let Some(result) = results.get(&queued.operation) {
                drop(queued.reply.send(result));
            } else if !queued.is_abandoned() {
                self.queued.push(queued);
            }
        }
    }

    /// Chooses the operations for the next draft, moves them to the front of the queue, and returns them.
    ///
    /// An operation is left for a later batch in two cases:
    ///
    /// - An earlier operation in the queue has the same idempotency key, as when this one is its retry.
    /// - It states another lease than `lease`. It then needs another session, and a batch is written in only one.
    pub(super) fn next_batch(&mut self, lease: Duration) -> Vec<Operation> {
        let mut seen_keys = HashSet::default();
        let mut batch = Vec::new();
        let mut later = Vec::new();
        for queued in take(&mut self.queued) {
            let operation = &queued.operation;
            let is_first_with_key = seen_keys.insert(operation.idempotency_key.clone());
            if is_first_with_key && operation.action.lease().is_none_or(|own| own == lease) {
                batch.push(operation.clone());
                self.queued.push(queued);
            } else {
                later.push(queued);
            }
        }

        self.queued.extend(later);
        batch
    }

    /// Sends the outcomes of the last batch to its callers, and removes those operations from the queue.
    ///
    /// The batch is at the front of the queue, so the nth outcome belongs to the nth operation. The operations behind
    /// the batch stay, and so do those that must run again. For example, the first arrival at a barrier only creates
    /// the record, and runs again once that is stored.
    pub(super) fn reply(&mut self, outcomes: Vec<DraftOutcome>, results: &mut KeptResults) {
        let mut outcomes = outcomes.into_iter();
        for queued in take(&mut self.queued) {
            let Some(result) = outcomes.next().and_then(final_result) else {
                self.queued.push(queued);
                continue;
            };

            // If a query's step has timed out, its retry gets this result, because on a slow server a new read would
            // time out too. The results of changes were already kept when they were stored.
            let QueuedOperation { operation, reply } = queued;
            if let Err(undelivered) = reply.send(result)
                && operation.action.is_query()
            {
                results.keep(&operation, undelivered);
            }
        }
    }

    /// Fails all operations. `maybe_stored` has the idempotency keys of those in a write whose reply was lost.
    /// The others were certainly not stored.
    pub(super) fn fail(&mut self, error: &StepError, maybe_stored: &HashSet<&Owner>) {
        for QueuedOperation { operation, reply } in take(&mut self.queued) {
            let mut error = StepError::none(error.cause.clone());
            if maybe_stored.contains(&operation.idempotency_key) {
                error.effect = Effect::Possible;
            }
            drop(reply.send(Err(error)));
        }
    }
}
