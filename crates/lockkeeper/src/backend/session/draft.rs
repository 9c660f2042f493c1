//! A working copy of the state of a semaphore, a latch or a barrier, to which operations are applied in memory.
//!
//! The [record writer](super::operation) makes such a *draft* from a snapshot, and stores it with a compare-and-set.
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
///
/// `Ok(None)` means that the operation has no outcome yet, and must run again after the draft has been stored. For
/// example, the reply to a latch's waiter includes the record's version, which is unknown until then.
pub(super) type DraftOutcome = Result<Option<Outcome>, StepError>;

/// The next state of a name, while a batch of operations changes it.
pub(super) struct RecordDraft<'a> {
    /// The state on the servers from which the draft started.
    pub(super) snapshot: &'a Snapshot,
    /// The time since the Unix epoch, by this client's wall clock. Records expire by this time.
    pub(super) now: Duration,
    /// The record as it is in the snapshot.
    pub(super) stored: Option<RecordFields>,
    /// The record after the operations so far. `None` means that the name is to have no record.
    pub(super) record: Option<RecordFields>,
    /// Whether the servers are to delete the new record when this keeper's session ends. That is set for a barrier
    /// whose record no caller needs any more.
    pub(super) is_ephemeral: bool,
    /// The owner ids of the participants' entries that the write will add.
    pub(super) joining: Vec<Owner>,
    pub(super) waiters: LocalWaiters,
}

/// The callers of this keeper that wait at one latch or barrier.
#[derive(Clone, Default)]
pub(super) struct LocalWaiters {
    /// The participants of a barrier, by their idempotency keys.
    pub(super) seats: HashMap<Owner, LocalSeat>,
    /// Whether a local caller is subscribed to the name's signals. A caller subscribes before it waits for a latch, so
    /// this tells whether the latch has local waiters.
    pub(super) is_watched: bool,
    /// The owner id of the one entry that all local waiters of a latch share.
    pub(super) latch_entry: Option<Owner>,
    /// How the latch last ended. A waiter may ask only after the record has been deleted, and then learns it from here.
    pub(super) latch_end: Option<SeenLatchEnd>,
}

#[derive(Clone, Copy)]
pub(super) struct SeenLatchEnd {
    pub(super) how: LatchState,
    /// The version that the record had just before.
    pub(super) after: u64,
}

/// A local participant that has arrived at a barrier.
#[derive(Clone)]
pub(super) struct LocalSeat {
    pub(super) seat: BarrierSeat,
    /// The owner id of the participant's entry. `None` if it is unknown whether the arrival was stored, because both
    /// the reply and the session were lost.
    pub(super) entry: Option<Owner>,
    /// Shows whether the caller still exists. The caller's steps own the target of this reference, so once that is
    /// dropped, no further step can come, and the record writer forgets the seat.
    pub(super) caller: Weak<InFlightRequests>,
}

impl LocalWaiters {
    /// The owner ids of the entries that are still needed.
    pub(super) fn entries(&self) -> HashSet<&Owner> {
        let seats = self.seats.values().filter_map(|seat| seat.entry.as_ref());
        seats.chain(&self.latch_entry).collect()
    }
}

impl<'a> RecordDraft<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, waiters: LocalWaiters, now: Duration) -> Result<Self, StepError> {
        let stored = RecordFields::of(snapshot)?;
        Ok(Self {
            snapshot,
            now,
            record: stored.clone(),
            stored,
            is_ephemeral: false,
            joining: Vec::new(),
            waiters,
        })
    }

    /// The version of the stored record, or 0 if there is none. Storing the draft gives the record a higher version.
    pub(super) fn version(&self) -> u64 {
        self.snapshot.record.as_ref().map_or(0, |record| record.version)
    }

    pub(super) fn has_participants(&self) -> bool {
        !self.joining.is_empty() || self.snapshot.with_role(Role::Participant).next().is_some()
    }

    /// The change that stores the draft, or `None` if the draft does not differ from the snapshot.
    ///
    /// Adding a participant always rewrites the record too, even with the same text, to give it a new version. Suppose
    /// that another client has read the name earlier, has found no participants, and is about to delete the record. The
    /// new version makes its compare-and-set fail, so it reads again and sees the participant.
    pub(super) fn change(&self) -> Option<NameChange> {
        let entry = |owner| NewEntry::new(owner, Role::Participant);
        (self.record != self.stored || !self.joining.is_empty()).then(|| NameChange {
            add: self.joining.iter().map(entry).collect(),
            record: Some(match &self.record {
                Some(record) if self.is_ephemeral => RecordWrite::Ephemeral(record.to_string()),
                Some(record) => RecordWrite::Lasting(record.to_string()),
                None => RecordWrite::Delete,
            }),
            ..NameChange::based_on(self.snapshot)
        })
    }
}
