//! The *record writer*: a task that performs one keeper's operations on one semaphore, latch or barrier.
//!
//! Operations are steps such as counting down, arriving at a barrier or setting the number of permits. They read or
//! change the name's record (`record.rs`). The stores cannot run that logic themselves, so the task repeats this cycle:
//!
//! 1. It reads a snapshot of the name: its record and its entries.
//! 2. It applies all queued operations to a *draft*, a copy of that state in memory (`draft.rs`).
//! 3. It stores the draft with a compare-and-set. If another process has written first, it starts again.
//!
//! So the callers of one process share their requests, and only different processes can conflict.
//!
//! The task also owns the entries of local callers that wait at a latch or a barrier, and removes them when those
//! callers have gone. It keeps the results of operations in memory, so that a retry does not run an operation twice.
//!
//! An operation that only reads, such as getting a latch's count, is a *query*. If only queries are queued, the task
//! stores nothing.

mod receipt;

use std::iter::{from_fn, repeat};
use std::mem::take;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use self::receipt::{UnansweredWrite, new_receipt, receipt_name};
use super::contender::ReplySender;
use super::draft::{DraftOutcome, DraftProgress, LocalWaiters, RecordDraft, final_result};
use super::pool::SessionUse;
use super::query::apply;
use super::snapshot::{Role, Snapshot};
use super::store::{NameChange, NewEntry, RecordWrite, Session, SessionFuture};
use super::{SessionEngine, barrier, record, reply_of};
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::random::{HashMap, HashSet};
use crate::base::task;
use crate::base::timeouts::Backoff;
use crate::engine::{Action, BarrierAction, InFlightRequests, Operation, Outcome, StepError};
use crate::error::Effect;

/// How often the task checks for callers that have gone, and retries a failed clean-up.
const CLEAN_UP_INTERVAL: Duration = Duration::from_millis(500);

type QueuedOperation = (Operation, ReplySender<Outcome>);

/// The channels to the running record writers.
pub(super) type RecordWriters = HashMap<(Name, ObjectKind), mpsc::UnboundedSender<QueuedOperation>>;

/// The result of an operation, kept in case the caller retries it.
struct KeptResult {
    result: Result<Outcome, StepError>,
    /// The operation's `requests`, which the caller keeps for as long as it may retry.
    caller: Weak<InFlightRequests>,
}

/// A record that this task has stored as *ephemeral*.
///
/// The servers delete such a record when its session ends, so this value keeps the session open. Only a barrier
/// without participants is stored that way, because no caller depends on its record.
struct EphemeralRecord {
    version: u64,
    _session: SessionUse,
}

enum WorkResult {
    Done,
    /// Another process has changed the record first. The operations are still queued.
    Conflict,
}

struct RecordWriter {
    engine: Arc<SessionEngine>,
    name: Name,
    kind: ObjectKind,
    queue: Vec<QueuedOperation>,
    /// The lease whose session the next write uses. (Each lease has its own session.)
    ///
    /// It is taken from the first queued operation that has a lease, as only those of a barrier's participants do.
    /// Without one, the previous value stays, which at first is the default lease.
    lease: Duration,
    /// The results for retries, by idempotency key.
    results: HashMap<Owner, KeptResult>,
    /// The local callers that wait at this latch or barrier.
    waiters: LocalWaiters,
    /// The entries that this task has added and that may still exist, by owner id. Each keeps its session open.
    entries: HashMap<Owner, SessionUse>,
    ephemeral: Option<EphemeralRecord>,
    /// The last write, if its reply was lost. Before the next write, `resolve` (`receipt.rs`) must find out whether it
    /// took effect.
    unanswered: Option<UnansweredWrite>,
    /// Whether this task has tried to write the record.
    ///
    /// The servers do not expire records. So a task that has written one keeps running until the record's TTL ends, and
    /// then deletes it. A task that has only read the record does not.
    has_written: bool,
    /// When to read the name even without an operation, to delete an expired record.
    next_check: Option<Moment>,
}

impl SessionEngine {
    /// Sends an operation to the record writer of its name, and starts that task if necessary.
    pub(super) fn operate(&self, operation: Operation) -> SessionFuture<'static, Outcome> {
        let name = operation.target.name.clone();
        let kind = operation.target.spec.kind;
        let mut writers = lock(&self.record_writers);
        let writer = writers.entry((name.clone(), kind)).or_insert_with(|| {
            let (sender, operations) = mpsc::unbounded_channel();
            let writer = RecordWriter::new(self.shared(), name, kind);
            task::spawn(&self.runtime, writer.run(operations));
            sender
        });

        let (sender, reply) = oneshot::channel();
        drop(writer.send((operation, sender)));
        reply_of(reply)
    }
}

impl RecordWriter {
    fn new(engine: Arc<SessionEngine>, name: Name, kind: ObjectKind) -> Self {
        Self {
            engine,
            name,
            kind,
            queue: Vec::new(),
            lease: DEFAULT_LEASE,
            results: HashMap::default(),
            waiters: LocalWaiters::default(),
            entries: HashMap::default(),
            ephemeral: None,
            unanswered: None,
            has_written: false,
            next_check: None,
        }
    }

    /// Runs until no caller is left, and nothing remains to be removed.
    async fn run(mut self, mut operations: mpsc::UnboundedReceiver<QueuedOperation>) {
        let mut backoff = Backoff::after_conflict();
        let mut pause = CLEAN_UP_INTERVAL;

        loop {
            if self.queue.is_empty() {
                let next = timeout(pause, operations.recv()).await;
                self.queue.extend(next.ok().flatten());
            }
            self.queue.extend(from_fn(|| operations.try_recv().ok()));
            pause = CLEAN_UP_INTERVAL;

            self.forget_callers();
            self.answer_retries();
            if self.is_check_due() && self.engine.open_sessions().is_empty() {
                // The check for an expired record is due, but this keeper has no open session, and the check is not
                // worth opening one. Some keeper's later sweep will delete the record.
                self.next_check = None;
            }

            if !self.queue.is_empty() || self.has_clean_up() {
                match self.work().await {
                    Ok(WorkResult::Done) => backoff.reset(),
                    Ok(WorkResult::Conflict) => sleep(backoff.next()).await,
                    Err(error) => self.fail(&error),
                }
            } else if self.results.is_empty() && self.waiters.seats.is_empty() && !self.waiters.has_subscribers {
                // No local caller needs this task, but it may have yet to delete a record when it expires.
                //
                // `operate` sends to this task while it holds the same lock. So no operation can arrive between
                // `is_empty` and the removal, and get lost.
                let mut writers = lock(&self.engine.record_writers);
                if let Some(next_check) = self.next_check {
                    pause = next_check.since(self.engine.now());
                } else if operations.is_empty() {
                    writers.remove(&(self.name.clone(), self.kind));
                    return;
                }
            }
        }
    }

    /// Drops what was kept for callers that have gone.
    fn forget_callers(&mut self) {
        self.results.retain(|_, kept| kept.caller.strong_count() > 0);
        self.waiters.seats.retain(|_, seat| seat.caller.strong_count() > 0);

        // A caller that waits for a latch subscribes to the name's signals. All such callers of this keeper share one
        // entry, which is unneeded once the last of them has gone.
        self.waiters.has_subscribers = self.engine.name_signals.listeners(self.name.as_str()) > 0;
        if !self.waiters.has_subscribers {
            self.waiters.latch_entry = None;
        }
    }

    /// Replies to the queued operations that already have a result, and drops those whose replies are no longer
    /// awaited.
    fn answer_retries(&mut self) {
        for (operation, reply) in take(&mut self.queue) {
            // A closed `reply` means that the step has timed out or was cancelled, and the operation is normally
            // dropped. Two kinds run anyway:
            //
            // - An arrival at a barrier. A participant that gives up must break the barrier, which it can do only after
            //   it has arrived.
            // - A query whose caller may retry. The retry then finds the result, and need not wait for a new read.
            let is_arrival = matches!(operation.action, Action::Barrier(BarrierAction::Arrive { .. }));

            // The operation shares the `Arc` in `requests` with its caller. So a count above 1 shows that the caller
            // still exists.
            let is_retried_query = operation.action.is_query() && Arc::strong_count(&operation.requests) > 1;

            match self.results.get(&operation.idempotency_key) {
                Some(kept) => drop(reply.send(kept.result.clone())),
                None if reply.is_closed() && !is_arrival && !is_retried_query => {}
                None => self.queue.push((operation, reply)),
            }
        }
    }

    fn is_check_due(&self) -> bool {
        self.next_check.is_some_and(|check| check <= self.engine.now())
    }

    fn has_clean_up(&self) -> bool {
        let is_due = self.unanswered.is_some() || self.is_check_due();
        is_due || !self.unneeded_entries().is_empty()
    }

    fn unneeded_entries(&self) -> HashSet<&Owner> {
        let needed = self.waiters.needed_entries();
        self.entries.keys().filter(|owner| !needed.contains(owner)).collect()
    }

    /// Fails all queued operations.
    ///
    /// Those that were part of a write whose reply was lost (`self.unanswered`) get the effect `Possible`. The others
    /// have certainly not been stored, and get `None`.
    fn fail(&mut self, error: &StepError) {
        let sent = self.unanswered.iter().flat_map(|write| &write.outcomes);
        let sent: HashSet<_> = sent.map(|(operation, _)| &operation.idempotency_key).collect();
        for (operation, reply) in take(&mut self.queue) {
            let mut error = StepError::none(error.cause.clone());
            if sent.contains(&operation.idempotency_key) {
                error.effect = Effect::Possible;
            }
            drop(reply.send(Err(error)));
        }

        // After a lasting error, such as a missing permission, stop trying to delete the expired record.
        if !error.is_transient() {
            self.next_check = None;
        }
    }

    /// Performs the queued operations.
    async fn work(&mut self) -> Result<WorkResult, StepError> {
        if !self.has_clean_up()
            && self
                .queue
                .iter()
                .all(|(operation, _)| self.only_reads(operation.action))
        {
            let operations = self.next_batch();
            let outcomes = self.engine.query(&self.name, self.kind, &operations).await?;
            self.reply(outcomes);
            return Ok(WorkResult::Done);
        }

        self.resolve().await?;

        // Choose the session for the write. If no operation is queued, this is only a clean-up. That adds no entry, so
        // any session will do.
        let lease = self.queue.iter().find_map(|(operation, _)| operation.action.lease());
        self.lease = lease.unwrap_or(self.lease);
        let session = if self.queue.is_empty() {
            self.engine.any_session().await?
        } else {
            self.engine.session(self.lease).await?
        };
        let snapshot = self.clean_up(&*session, session.read(&self.name).await?).await?;

        // If `resolve` has found that a lost write took effect, it has kept the results of that write's operations.
        // Their retries may be in the queue, and must get those results instead of running again.
        self.answer_retries();
        let operations = self.next_batch();
        let Some((outcomes, snapshot)) = self.write(&session, snapshot, operations).await? else {
            return Ok(WorkResult::Conflict);
        };

        // The write may have ended some waits, as when a latch opens. Two things are then left to do:
        //
        // 1. `clean_up` removes the entries of those local waiters.
        // 2. If no waiter of any process has an entry left, the record is unneeded. A `write` without operations
        //    notices that. It deletes the record of a latch, and makes that of a barrier ephemeral.
        //
        // Both must come before the replies, because a process may exit as soon as its wait has ended.
        let cleaned = async {
            let snapshot = self.clean_up(&*session, snapshot).await?;
            self.write(&session, snapshot, Vec::new()).await
        };

        // If that clean-up fails or meets a conflict, the outcomes are still valid. Only the clean-up is retried.
        if !matches!(cleaned.await, Ok(Some(_))) {
            self.next_check = Some(self.engine.now());
        }

        self.reply(outcomes);
        Ok(WorkResult::Done)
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

    /// Sends the outcomes of a batch to its callers, and removes those operations from the queue.
    ///
    /// `next_batch` has put the batch at the front of the queue, so the nth outcome belongs to the nth operation. Two
    /// kinds of operations stay in the queue for the next draft:
    ///
    /// - Those with the outcome `RunAgain`, which means "no result yet". For example, the first arrival at a barrier
    ///   only creates the record, and must run again once that is stored.
    /// - Those behind the batch. They have no outcome, so the list is padded with `RunAgain` for them.
    fn reply(&mut self, outcomes: Vec<DraftOutcome>) {
        let outcomes = outcomes.into_iter().chain(repeat(Ok(DraftProgress::RunAgain)));
        for ((operation, reply), outcome) in take(&mut self.queue).into_iter().zip(outcomes) {
            match final_result(outcome) {
                // Sending fails if the receiver has gone, and then gives the result back.
                Some(result) => match reply.send(result) {
                    // The query's step has timed out. Keep the result for its retry, because on a slow server a new
                    // read would time out too. `write` has already kept the results of changes.
                    Err(result) if operation.action.is_query() => self.keep_for_retry(&operation, result),
                    _ => {}
                },
                None => self.queue.push((operation, reply)),
            }
        }
    }

    /// Chooses the operations for the next draft, moves them to the front of the queue, and returns them.
    ///
    /// An operation is left for a later batch in two cases:
    ///
    /// - An earlier operation in the queue has the same idempotency key, as when this one is its retry.
    /// - It states another lease than `self.lease`. It then needs another session, and a batch is written in only one.
    fn next_batch(&mut self) -> Vec<Operation> {
        let mut callers = HashSet::default();
        let mut first = Vec::new();
        let mut later = Vec::new();
        for (operation, reply) in self.queue.drain(..) {
            let is_callers_first = callers.insert(operation.idempotency_key.clone());
            if is_callers_first && operation.action.lease().is_none_or(|lease| lease == self.lease) {
                first.push((operation, reply));
            } else {
                later.push((operation, reply));
            }
        }

        let batch = first.iter().map(|(operation, _)| operation.clone()).collect();
        self.queue.extend(first.into_iter().chain(later));
        batch
    }

    /// Applies operations to a snapshot, and stores the result if anything has changed.
    ///
    /// Returns their outcomes and the new state, or `None` if another process has changed the record first.
    async fn write(
        &mut self,
        session: &SessionUse,
        mut snapshot: Snapshot,
        operations: Vec<Operation>,
    ) -> Result<Option<(Vec<DraftOutcome>, Snapshot)>, StepError> {
        snapshot.check_kind(self.kind)?;
        let mut draft = RecordDraft::new(&snapshot, self.waiters.clone(), session.unix_time())?;
        let outcomes = apply(self.kind, &mut draft, &operations)?;
        let change = draft.change();
        let waiters = draft.waiters;

        if let Some(change) = change {
            self.has_written = true;
            self.entries
                .extend(draft.new_participants.into_iter().map(|owner| (owner, session.clone())));
            let is_ephemeral = matches!(change.record, Some(RecordWrite::Ephemeral(_)));

            // Receipts have no role of their own. They share `Role::Process` with process records, because neither
            // holds or awaits a lock.
            //
            // A write without operations has no caller to inform, and so no receipt.
            let receipt = operations.first().map(new_receipt);
            let mut changes = vec![change];
            if let Some(receipt) = &receipt {
                let entry = NewEntry::new(receipt, Role::Process);
                changes.push(NameChange::adding(&receipt_name(receipt), entry));
            }

            let mut committed = match session.commit(&changes).await {
                Ok(committed) if committed.is_applied => committed,
                Ok(_) => return Ok(None),
                Err(error) => {
                    let receipt = receipt.filter(|_| error.effect == Effect::Possible);
                    self.unanswered = receipt.map(|receipt| UnansweredWrite {
                        session: session.clone(),
                        receipt,
                        waiters,
                        outcomes: operations.into_iter().zip(outcomes).collect(),
                    });
                    return Err(error);
                }
            };

            // The servers never expire a record. This task normally deletes it when its TTL ends, but the process may
            // exit before that. So every keeper that writes records also sweeps now and then, to delete those that
            // other keepers have left behind. This call makes such a sweep due (`sweep.rs`).
            self.engine.note_lasting_write(&self.name);

            // The reply has arrived, so the receipt is unneeded. There is one snapshot for each of `changes`: first
            // that of the object's name, and then that of the name under which receipts are stored.
            if let Some(receipt) = receipt.and_then(|receipt| committed.snapshots[1].entry_of(&receipt)) {
                self.engine.discard(session, receipt);
            }

            snapshot = committed.snapshots.swap_remove(0);
            let record = snapshot.record.as_ref().filter(|_| is_ephemeral);
            self.ephemeral = record.map(|record| EphemeralRecord {
                version: record.version,
                _session: session.clone(),
            });
        }

        // If the record has been rewritten or deleted since, it does not depend on this keeper's session any more.
        let version = snapshot.record.as_ref().map(|record| record.version);
        self.ephemeral.take_if(|own| Some(own.version) != version);

        self.waiters = waiters;
        for (operation, outcome) in operations.iter().zip(&outcomes) {
            self.keep(operation, outcome.clone());
        }

        let time_left = record::time_left(&snapshot, session.unix_time()).filter(|_| self.has_written);
        self.next_check = time_left.map(|left| match left {
            // The TTL has run out, but the record stays while any waiter has an entry, because that waiter has yet to
            // read how its wait ended. The last waiter normally deletes it. Check again later, in case that waiter's
            // process crashes.
            Duration::ZERO => self.engine.now().plus(DEFAULT_LEASE),
            left => self.engine.now().plus(left),
        });
        Ok(Some((outcomes, snapshot)))
    }

    /// Keeps an outcome for a retry, if running the operation again would be wrong. That is so in two cases:
    ///
    /// - The operation has changed the object, and would do so twice. An example is counting down.
    /// - The outcome ends a participant's wait at a barrier. The record may not show that outcome any more by then.
    fn keep(&mut self, operation: &Operation, outcome: DraftOutcome) {
        let Some(result) = final_result(outcome) else { return };
        let has_ended = matches!(result, Ok(Outcome::ParticipantState(state)) if barrier::has_ended(state));
        if has_ended || operation.action.is_change() {
            self.keep_for_retry(operation, result);
        }
    }

    fn keep_for_retry(&mut self, operation: &Operation, result: Result<Outcome, StepError>) {
        let caller = Arc::downgrade(&operation.requests);
        self.results
            .insert(operation.idempotency_key.clone(), KeptResult { result, caller });
    }

    /// Removes the entries that no local caller needs, and an expired record. Returns the state after that.
    async fn clean_up(&mut self, session: &dyn Session, mut snapshot: Snapshot) -> Result<Snapshot, StepError> {
        let unneeded = self.unneeded_entries();
        let needed = self.waiters.needed_entries();

        // A server's crash or a restored backup can *revive* an entry that this task has removed and forgotten. The
        // entry's session may still be alive, so the entry would never expire. `restore.rs` removes most revived
        // entries, but leaves those of latch and barrier waiters to the name's record writer, if one is running.
        //
        // Such an entry counts as revived if one of this keeper's sessions has added it, and no waiter of this task
        // needs it. The name must also be in use for this task's kind of object. Suppose that a caller uses a barrier's
        // name for a latch by mistake. The latch gets its own record writer, which does not know the barrier's
        // participants, and would otherwise remove their entries.
        let sessions = self.engine.open_sessions();
        let entries = snapshot.entries.iter().filter(|entry| {
            let is_own = entry.role == Role::Participant && sessions.iter().any(|own| own.has_added(entry));
            let is_revived = is_own && !needed.contains(&entry.owner) && snapshot.check_kind(self.kind).is_ok();
            unneeded.contains(&entry.owner) || is_revived
        });
        let entries: Vec<_> = entries.cloned().collect();
        if !entries.is_empty() {
            session.remove(&entries).await?;
            snapshot = session.read(&self.name).await?;
        }

        self.entries.retain(|owner, _| needed.contains(owner));
        record::purge(session, snapshot).await
    }
}
