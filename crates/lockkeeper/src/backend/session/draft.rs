//! The next state of a name, which a batch of operations computes without a request.

use std::sync::Weak;
use std::time::Duration;

use super::record::RecordFields;
use super::snapshot::{Role, Snapshot};
use super::store::{NameChange, NewEntry};
use crate::base::owner::Owner;
use crate::base::random::{HashMap, HashSet};
use crate::engine::{BarrierSeat, InFlightRequests, Outcome, StepError};

/// The result of an operation on a draft. `None` repeats the operation once the draft is stored.
pub(super) type DraftOutcome = Result<Option<Outcome>, StepError>;

pub(super) struct RecordDraft<'a> {
    pub(super) snapshot: &'a Snapshot,
    /// The Unix time.
    pub(super) now: Duration,
    /// The record in the snapshot.
    pub(super) stored: Option<RecordFields>,
    pub(super) record: Option<RecordFields>,
    /// Whether the new record ends with this keeper's session.
    pub(super) is_ephemeral: bool,
    /// The participants to add.
    pub(super) joining: Vec<Owner>,
    pub(super) waiters: LocalWaiters,
}

/// The callers of this keeper that wait at one latch or barrier.
#[derive(Clone, Default)]
pub(super) struct LocalWaiters {
    /// The participants of a barrier, by their idempotency keys.
    pub(super) seats: HashMap<Owner, LocalSeat>,
    /// Whether a caller is subscribed to the name.
    pub(super) is_watched: bool,
    /// The entry that all waiters of a latch share.
    pub(super) latch_entry: Option<Owner>,
    /// How the latch last ended, and its last version before that.
    pub(super) latch_end: Option<(i64, u64)>,
}

#[derive(Clone)]
pub(super) struct LocalSeat {
    pub(super) seat: BarrierSeat,
    /// `None` if it is unknown whether the arrival was stored, because its reply was lost with its session.
    pub(super) entry: Option<Owner>,
    /// Lives as long as the participant can send steps.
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

    /// The version of the stored record, or 0. The draft gets a higher one.
    pub(super) fn version(&self) -> u64 {
        self.snapshot.record.as_ref().map_or(0, |record| record.version)
    }

    pub(super) fn has_participants(&self) -> bool {
        !self.joining.is_empty() || self.snapshot.with_role(Role::Participant).next().is_some()
    }

    /// The change that stores the draft, if it differs from the snapshot.
    ///
    /// A new participant always rewrites the record, so that no client deletes it without having seen the participant.
    pub(super) fn change(&self) -> Option<NameChange> {
        let entry = |owner| NewEntry::new(owner, Role::Participant);
        (self.record != self.stored || !self.joining.is_empty()).then(|| NameChange {
            add: self.joining.iter().map(entry).collect(),
            record: Some(self.record.as_ref().map(RecordFields::to_string)),
            is_record_ephemeral: self.is_ephemeral,
            ..NameChange::based_on(self.snapshot)
        })
    }
}
