//! A working copy of the state of a semaphore, a latch or a barrier, to which operations are applied in memory.
//!
//! The [record writer](super::operation) uses such a *draft* in three steps:
//!
//! 1. `RecordDraft::new` copies the record from a snapshot, and takes a copy of this keeper's `LocalWaiters`.
//! 2. A batch of operations changes those copies (`semaphore.rs`, `latch.rs`, `barrier.rs`).
//! 3. `RecordDraft::change` turns the difference into one compare-and-set. If that succeeds, the callers get their
//!    outcomes, and the writer adopts the draft's waiters. After a conflict, the whole draft is dropped.
//!
//! A *participant's entry* is an entry with `Role::Participant`. Each participant of a barrier has one. A latch uses
//! the same role, with one entry for all of a keeper's waiters.

use std::sync::Weak;
use std::time::Duration;

use super::record::RecordFields;
use super::snapshot::{Role, Snapshot};
use super::store::{NameChange, NewEntry, RecordWrite};
use crate::base::owner::Owner;
use crate::base::random::{HashMap, HashSet};
use crate::engine::{BarrierSeat, InFlightRequests, LatchState, Outcome, StepError};

/// The result of an operation on a draft.
pub(super) type DraftOutcome = Result<DraftProgress, StepError>;

/// How far an operation has got in one draft.
#[derive(Clone)]
pub(super) enum DraftProgress {
    /// The caller gets this outcome once the draft has been stored.
    Done(Outcome),
    /// The operation must run again on the next draft, after this one has been stored. For example, the reply to a
    /// latch's waiter includes the record's version, which is unknown until then.
    RunAgain,
}

/// The reply for the caller, unless the operation must run again.
pub(super) fn final_result(outcome: DraftOutcome) -> Option<Result<Outcome, StepError>> {
    match outcome {
        Ok(DraftProgress::Done(outcome)) => Some(Ok(outcome)),
        Ok(DraftProgress::RunAgain) => None,
        Err(error) => Some(Err(error)),
    }
}

/// The next state of a name, while a batch of operations changes it.
pub(super) struct RecordDraft<'a> {
    /// The state on the servers from which the draft started.
    pub(super) snapshot: &'a Snapshot,
    /// The time since the Unix epoch, by this client's wall clock. Records expire by this time.
    pub(super) now: Duration,
    /// The record as it is in the snapshot.
    pub(super) stored_record: Option<RecordFields>,

    /// The record after the operations so far. `None` means that the name is to have no record.
    pub(super) record: Option<RecordFields>,
    pub(super) lifetime: RecordLifetime,
    /// The owner ids of the participants' entries that the write will add.
    pub(super) new_participants: Vec<Owner>,
    /// How many of them the write has room for.
    pub(super) room: usize,
    /// The local waiters after the operations so far. They are not stored on the servers.
    pub(super) waiters: LocalWaiters,
}

/// How long the servers keep the record that a draft writes.
pub(super) enum RecordLifetime {
    /// Until a client deletes it.
    Lasting,
    /// Until this keeper's session ends. That suits a barrier whose record no caller needs any more.
    Ephemeral,
}

/// The callers of this keeper that wait at one latch or barrier.
#[derive(Clone, Default)]
pub(super) struct LocalWaiters {
    /// The participants of a barrier, by their idempotency keys.
    pub(super) seats: HashMap<Owner, LocalSeat>,
    /// Whether a local caller is subscribed to the name's signals. A caller subscribes before it waits for a latch, so
    /// this tells whether the latch has local waiters.
    pub(super) has_subscribers: bool,
    /// The owner id of the one entry that all local waiters of a latch share.
    pub(super) latch_entry: Option<Owner>,
    /// How the latch last ended. A waiter may ask only after the record has been deleted, and then learns it from here.
    pub(super) latch_end: Option<SeenLatchEnd>,
}

#[derive(Clone, Copy)]
pub(super) struct SeenLatchEnd {
    pub(super) how: LatchState,
    /// The version that the record had just before the latch ended.
    pub(super) after_version: u64,
}

/// A local participant that has arrived at a barrier.
#[derive(Clone)]
pub(super) struct LocalSeat {
    pub(super) seat: BarrierSeat,
    pub(super) arrival: SeatArrival,
    /// Shows whether the caller still exists. The caller's steps own the target of this reference, so once that is
    /// dropped, no further step can come, and the record writer forgets the seat.
    pub(super) caller: Weak<InFlightRequests>,
}

/// What this keeper knows about the write that stores a participant's arrival.
#[derive(Clone)]
pub(super) enum SeatArrival {
    /// The write adds the participant's entry, which has this owner id.
    Certain { entry: Owner },
    /// It is unknown whether the write took effect, because both the reply and the session were lost.
    InDoubt,
}

impl LocalSeat {
    pub(super) const fn is_in_doubt(&self) -> bool {
        matches!(self.arrival, SeatArrival::InDoubt)
    }
}

impl LocalWaiters {
    /// The owner ids of the entries that are still needed.
    pub(super) fn needed_entries(&self) -> HashSet<&Owner> {
        let seats = self.seats.values().filter_map(|seat| match &seat.arrival {
            SeatArrival::Certain { entry } => Some(entry),
            SeatArrival::InDoubt => None,
        });
        seats.chain(&self.latch_entry).collect()
    }
}

impl<'a> RecordDraft<'a> {
    pub(super) fn new(
        snapshot: &'a Snapshot,
        waiters: LocalWaiters,
        now: Duration,
        room: usize,
    ) -> Result<Self, StepError> {
        let stored_record = RecordFields::of(snapshot)?;
        Ok(Self {
            snapshot,
            now,
            record: stored_record.clone(),
            stored_record,
            lifetime: RecordLifetime::Lasting,
            new_participants: Vec::new(),
            room,
            waiters,
        })
    }

    /// The version of the stored record, or 0 if there is none. Storing the draft gives the record a higher version.
    pub(super) fn stored_version(&self) -> u64 {
        self.snapshot.record.as_ref().map_or(0, |record| record.version)
    }

    pub(super) fn has_changed_record(&self) -> bool {
        self.record != self.stored_record
    }

    pub(super) fn has_participants(&self) -> bool {
        !self.new_participants.is_empty() || self.snapshot.with_role(Role::Participant).next().is_some()
    }

    /// The change that stores the draft, or `None` if the draft does not differ from the snapshot.
    ///
    /// Adding a participant always rewrites the record too, even with the same text, to give it a new version. Suppose
    /// that another client has read the name earlier, has found no participants, and is about to delete the record. The
    /// new version makes its compare-and-set fail, so it reads again and sees the participant.
    pub(super) fn change(&self) -> Option<NameChange> {
        if !self.has_changed_record() && self.new_participants.is_empty() {
            return None;
        }

        let write = match (&self.record, &self.lifetime) {
            (Some(record), RecordLifetime::Lasting) => RecordWrite::Lasting(record.to_string()),
            (Some(record), RecordLifetime::Ephemeral) => RecordWrite::Ephemeral(record.to_string()),
            (None, _) => RecordWrite::Delete,
        };
        Some(NameChange {
            add: self
                .new_participants
                .iter()
                .map(|owner| NewEntry::new(owner, Role::Participant))
                .collect(),
            record: Some(write),
            ..NameChange::based_on(self.snapshot)
        })
    }
}
