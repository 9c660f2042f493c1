//! The *record writer*: a task that performs one keeper's operations on one semaphore, latch or barrier.
//!
//! Operations are steps such as counting down, arriving at a barrier or setting the number of permits. They read or
//! change the name's record (`record.rs`). The stores cannot run that logic themselves, so the task repeats this cycle:
//!
//! 1. It reads a snapshot of the name: its record and its entries.
//! 2. It applies a *batch* of queued operations to a *draft*, a copy of that state in memory (`draft.rs`).
//! 3. It stores the draft with a compare-and-set. If another process has written first, it starts again.
//!
//! So the callers of one process share their requests, and only different processes can conflict.
//!
//! An operation that only reads, such as getting a latch's count, is a *query*. If only queries are queued, the task
//! stores nothing.
//!
//! This file has the task's loop. The other files each have one of its duties:
//!
//! - `queue.rs` keeps the operations until they get their replies, and chooses each batch.
//! - `write.rs` performs the cycle above.
//! - `results.rs` keeps results, so that a retry does not run an operation twice.
//! - `receipt.rs` finds out whether a write took effect, if its reply was lost.
//! - `clean_up.rs` removes the entries of local waiters that have gone, and an expired record.

mod clean_up;
mod queue;
mod receipt;
mod results;
mod write;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use self::clean_up::{CLEAN_UP_INTERVAL, RecordCheck};
use self::queue::{OperationQueue, QueuedOperation};
use self::receipt::UnansweredWrite;
use self::results::KeptResults;
use self::write::EphemeralRecord;
use super::draft::LocalWaiters;
use super::pool::SessionUse;
use super::store::SessionFuture;
use super::{SessionEngine, reply_of};
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::base::task;
use crate::base::timeouts::Backoff;
use crate::engine::{Action, Operation, Outcome, StepError};

/// The channels to the running record writers.
pub(super) type RecordWriters = HashMap<(Name, ObjectKind), mpsc::UnboundedSender<QueuedOperation>>;

impl SessionEngine {
    /// Sends an operation to the record writer of its name, and starts that task if necessary.
    pub(super) fn operate(&self, operation: Operation) -> SessionFuture<'static, Outcome> {
        let name = operation.target.name.clone();
        let kind = operation.target.spec.kind;
        let mut writers = lock(&self.record_writers);
        let writer = writers.entry((name.clone(), kind)).or_insert_with(|| {
            let (sender, inbox) = mpsc::unbounded_channel();
            let writer = RecordWriter::new(self.shared(), name, kind);
            task::spawn(&self.runtime, writer.run(inbox));
            sender
        });

        let (reply, receiver) = oneshot::channel();
        drop(writer.send(QueuedOperation { operation, reply }));
        reply_of(receiver)
    }
}

struct RecordWriter {
    engine: Arc<SessionEngine>,
    name: Name,
    kind: ObjectKind,
    queue: OperationQueue,
    /// The lease whose session the next write uses. (Each lease has its own session.)
    ///
    /// It is taken from the first queued operation that has a lease, as only those of a barrier's participants do.
    /// Without one, the previous value stays, which at first is the default lease.
    lease: Duration,
    results: KeptResults,
    /// The local callers that wait at this latch or barrier.
    waiters: LocalWaiters,
    /// The entries that this task has added and that may still exist, by owner id. Each keeps its session open.
    entries: HashMap<Owner, SessionUse>,
    ephemeral: Option<EphemeralRecord>,
    /// The last write, if its reply was lost.
    unanswered: Option<UnansweredWrite>,
    check: RecordCheck,
}

/// What the record writer does next.
enum WriterStep {
    /// Serve the queued operations with one read.
    Query,
    /// Clean up, and store the next batch if operations are queued.
    Write,
    /// Stay for local callers that still wait, or that may retry.
    AwaitCallers,
    /// Stay only to check the record at this time.
    AwaitCheck(Moment),
    Stop,
}

/// Why the queued operations got no replies.
enum BatchError {
    /// Another process has changed the record first. The operations can run again on a new snapshot.
    Conflict,
    Failed(StepError),
}

impl From<StepError> for BatchError {
    fn from(error: StepError) -> Self {
        Self::Failed(error)
    }
}

impl RecordWriter {
    fn new(engine: Arc<SessionEngine>, name: Name, kind: ObjectKind) -> Self {
        Self {
            engine,
            name,
            kind,
            queue: OperationQueue::default(),
            lease: DEFAULT_LEASE,
            results: KeptResults::default(),
            waiters: LocalWaiters::default(),
            entries: HashMap::default(),
            ephemeral: None,
            unanswered: None,
            check: RecordCheck::default(),
        }
    }

    /// Runs until no caller is left, and nothing remains to be removed.
    async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<QueuedOperation>) {
        let mut backoff = Backoff::after_conflict();
        let mut idle_timeout = CLEAN_UP_INTERVAL;

        loop {
            self.queue.receive(&mut inbox, idle_timeout).await;
            idle_timeout = CLEAN_UP_INTERVAL;

            self.forget_callers();
            self.queue.answer_retries(&self.results);
            self.skip_check_without_session();

            let result = match self.next_step() {
                WriterStep::Query => self.query_batch().await,
                WriterStep::Write => self.write_batch().await,
                WriterStep::AwaitCallers => continue,
                WriterStep::AwaitCheck(due) => {
                    idle_timeout = due.since(self.engine.now());
                    continue;
                }
                WriterStep::Stop => {
                    if self.try_unregister(&inbox) {
                        return;
                    }
                    continue;
                }
            };

            match result {
                Ok(()) => backoff.reset(),
                Err(BatchError::Conflict) => sleep(backoff.next()).await,
                Err(BatchError::Failed(error)) => self.fail(&error),
            }
        }
    }

    fn next_step(&self) -> WriterStep {
        let has_changes = self.queue.actions().any(|action| !self.only_reads(action));
        if has_changes || self.has_clean_up() {
            WriterStep::Write
        } else if self.queue.is_empty() {
            self.idle_step()
        } else {
            WriterStep::Query
        }
    }

    fn idle_step(&self) -> WriterStep {
        let has_waiters = !self.waiters.seats.is_empty() || self.waiters.has_subscribers;
        if has_waiters || !self.results.is_empty() {
            return WriterStep::AwaitCallers;
        }
        self.check.due().map_or(WriterStep::Stop, WriterStep::AwaitCheck)
    }

    /// Whether an action needs no write. Awaiting a latch needs one if the caller will really wait, because it adds an
    /// entry.
    const fn only_reads(&self, action: Action) -> bool {
        match action {
            // A caller that will wait subscribes before its first step. So if no local caller is subscribed, this one
            // only wants the count.
            Action::AwaitLatch { since } => since.is_none() && !self.waiters.has_subscribers,
            _ => action.is_query(),
        }
    }

    async fn query_batch(&mut self) -> Result<(), BatchError> {
        let operations = self.queue.next_batch(self.lease);
        let outcomes = self.engine.query(&self.name, self.kind, &operations).await?;
        self.queue.reply(outcomes, &mut self.results);
        Ok(())
    }

    fn fail(&mut self, error: &StepError) {
        let maybe_stored = self.unanswered.iter().flat_map(UnansweredWrite::idempotency_keys);
        self.queue.fail(error, &maybe_stored.collect());

        // After a lasting error, such as a missing permission, stop trying to delete the expired record.
        if !error.is_transient() {
            self.check.cancel();
        }
    }

    /// Removes this task from the running writers, unless an operation has just arrived. Returns whether it did.
    ///
    /// `operate` sends to this task while it holds the same lock. So no operation can arrive between the test and the
    /// removal, and get lost.
    fn try_unregister(&self, inbox: &mpsc::UnboundedReceiver<QueuedOperation>) -> bool {
        let mut writers = lock(&self.engine.record_writers);
        if !inbox.is_empty() {
            return false;
        }

        writers.remove(&(self.name.clone(), self.kind));
        true
    }
}
