//! The barrier on a store with sessions. Its operations are applied to a [draft](super::draft).
//!
//! The name's record stores the barrier's current round and its number of arrivals. There is also one entry for each
//! waiting participant. The owner id of such an entry ends with `:<round>`.
//!
//! When a participant crashes, its entry ends with its session. The round then has fewer entries than arrivals, which
//! tells the others that it is *broken*. A live participant keeps its entry until it has read how its round ended,
//! because the entry keeps the record from being deleted.
//!
//! A round's number must never be used twice, even if the record is deleted and created again. So it comes from the
//! record's *version*, a number that the store raises with each write, and that does not restart after a deletion.
//!
//! This file uses these terms:
//!
//! - A barrier is *vacant* if it is not broken and has no participants.
//! - A participant sends all its operations with the same idempotency key, which therefore serves as its id.
//! - `draft.waiters.seats` has the seats of this keeper's own participants, by their ids. It exists only in memory.
//! - An arrival is *in doubt* if the keeper cannot find out whether it was stored, because both the reply and the
//!   session were lost. Its `LocalSeat` then has `SeatArrival::InDoubt`.

use std::sync::Arc;
use std::time::Duration;

use super::draft::DraftProgress::{Done, RunAgain};
use super::draft::{DraftOutcome, LocalSeat, LocalWaiters, RecordDraft, RecordLifetime, SeatArrival};
use super::record::RecordFields;
use super::snapshot::{Entry, Role, Snapshot, malformed};
use crate::backend::recipes::barrier::BARRIER_IDLE_TTL;
use crate::backend::recipes::barrier::record::{BarrierRecord, parse};
use crate::backend::recipes::store::signed;
use crate::base::kind::ObjectKind;
use crate::base::owner::Owner;
use crate::engine::{
    Action, BarrierAction, BarrierSeat, BarrierState, Inspection, Operation, Outcome, ParticipantState, StepError,
};

/// The TTL of a vacant barrier's record.
///
/// Such a record is tied to the session that wrote it (see `vacate`), and ZooKeeper limits how much a session may own.
/// So the TTL is short, or a keeper that uses many barriers would fill its session with their records.
const VACANT_TTL: Duration = Duration::from_mins(1);

/// The current round of a barrier.
struct CurrentRound {
    barrier: BarrierRecord,
    arrived: u64,
    /// Whether a participant's entry is gone, while the record does not yet say that the round is broken.
    has_lost_participant: bool,
    /// Whether this draft has started the round, which is thus not stored yet.
    ///
    /// A new round's number comes from the version of the stored record, so one write can start only one round. Any
    /// further arrival or reset might start another, and therefore waits for the next draft.
    is_new: bool,
}

/// Applies operations to the draft of a barrier, and returns the outcome of each.
pub(super) fn operate(draft: &mut RecordDraft<'_>, operations: &[Operation]) -> Result<Vec<DraftOutcome>, StepError> {
    let Some(mut record) = draft.record.take() else {
        return Ok(operations.iter().map(|operation| create(draft, operation)).collect());
    };

    let mut round = CurrentRound::of(&record, draft.snapshot)?;
    let before = (round.barrier.fields(), round.arrived);
    let outcomes = operations.iter().map(|operation| round.apply(draft, operation));
    let outcomes = outcomes.collect();

    let is_vacant = round.arrived == 0 && !round.barrier.broken && !draft.has_participants();

    // The record expires after `BARRIER_IDLE_TTL` without a write, but must not expire under participants that still
    // wait. So while this keeper has any, it rewrites even an unchanged record once half of that time has passed.
    let is_ageing = record.time_left(draft.now) < Some(Duration::from_millis(BARRIER_IDLE_TTL / 2));
    let has_changed = before != (round.barrier.fields(), round.arrived) || is_vacant != record.has("vacant");
    if has_changed || (is_ageing && !is_vacant && !draft.waiters.seats.is_empty()) {
        // These fields are stored only while they apply, so writing the new fields would not overwrite them.
        for field in ["broken", "acting", "vacant"] {
            record.remove(field);
        }
        record.fields.extend(round.barrier.fields());
        record.set("arrived", round.arrived);
        record.expire_after(Duration::from_millis(BARRIER_IDLE_TTL), draft.now);
        if is_vacant {
            vacate(draft, &mut record);
        }
    }

    draft.record = Some(record);
    Ok(outcomes)
}

/// Marks the record as vacant, and ties it to this keeper's session. No caller depends on the record any more, so it
/// may disappear with that session.
fn vacate(draft: &mut RecordDraft<'_>, record: &mut RecordFields) {
    record.set("vacant", 1);
    record.expire_after(VACANT_TTL, draft.now);
    draft.lifetime = RecordLifetime::Ephemeral;
}

/// Applies an operation to a barrier that has no record.
///
/// An arrival or a reset only creates the record, and runs again after that is stored. It needs the record's version,
/// which becomes the number of the first round.
fn create(draft: &mut RecordDraft<'_>, operation: &Operation) -> DraftOutcome {
    let action = action_of(operation)?;
    let participant = &operation.idempotency_key;
    let seats = &mut draft.waiters.seats;

    // Without a record, the participant's seat is normally dropped. The exception is an arrival in doubt, which must
    // break the barrier unless the participant is leaving. A break can only be stored in a record. So the seat stays,
    // the retried arrival creates the record below, and its second run reaches `end_doubt`.
    let is_in_doubt = seats.get(participant).is_some_and(LocalSeat::is_in_doubt);
    let must_break = is_in_doubt && !matches!(action, BarrierAction::Leave { .. });
    let had_seat = !must_break && seats.remove(participant).is_some();

    Ok(Done(match action {
        BarrierAction::Arrive { parties, .. } | BarrierAction::Reset { parties } if !had_seat => {
            let mut record = RecordFields::new(ObjectKind::Barrier);
            record.set("parties", parties);
            vacate(draft, &mut record);
            draft.record.get_or_insert(record);
            return Ok(RunAgain);
        }
        BarrierAction::Query => Outcome::Barrier(BarrierState::default()),
        BarrierAction::Leave { .. } if !had_seat => Outcome::ParticipantState(ParticipantState::Left),
        // The participant has arrived earlier, but the record of its round is gone, so that round counts as broken.
        _ => Outcome::ParticipantState(ParticipantState::Broken),
    }))
}

fn action_of(operation: &Operation) -> Result<BarrierAction, StepError> {
    match operation.action {
        Action::Barrier(action) => Ok(action),
        _ => Err(StepError::not_offered(&operation.target)),
    }
}

impl CurrentRound {
    fn of(record: &RecordFields, snapshot: &Snapshot) -> Result<Self, StepError> {
        let (barrier, arrived) = if record.has("round") {
            let barrier = parse(&record.fields).ok_or_else(malformed)?;
            (barrier, record.get("arrived")?)
        } else {
            // The record is still as `create` wrote it, without arrivals. The number of the first round is `created`,
            // the version at which the record was first written.
            (BarrierRecord::new(record.get("parties")?, record.get("created")?), 0)
        };

        Ok(Self {
            has_lost_participant: (participants(snapshot, barrier.round).count() as u64) < arrived,
            is_new: false,
            barrier,
            arrived,
        })
    }

    fn state(&self) -> BarrierState {
        let broken = self.barrier.broken || self.has_lost_participant;
        BarrierState::new(self.barrier.parties, if broken { 0 } else { self.arrived }, broken)
    }

    fn apply(&mut self, draft: &mut RecordDraft<'_>, operation: &Operation) -> DraftOutcome {
        let action = action_of(operation)?;
        let participant = &operation.idempotency_key;

        // A participant has crashed, so the round is broken. The break must be written to the record. If it were only
        // reported, the participants could disagree:
        //
        // 1. Keeper A reads the barrier while all entries exist, and prepares the write that opens the round.
        // 2. A participant crashes, and its entry disappears.
        // 3. Keeper B misses that entry, and tells its participants that the round is broken.
        // 4. A's write succeeds, and A's participants see the round open.
        //
        // If B writes the break first, the compare-and-set lets only one of the two writes succeed.
        if self.has_lost_participant && action != BarrierAction::Query {
            self.break_round();
        }

        // One write can start only one round, and add only a limited number of entries.
        let is_draft_full = self.is_new || draft.new_participants.len() >= draft.room;
        let state = match (action, draft.waiters.seats.get(participant)) {
            (BarrierAction::Query, _) => return Ok(Done(Outcome::Barrier(self.state()))),
            (BarrierAction::Reset { .. } | BarrierAction::Arrive { .. }, None) if is_draft_full => return Ok(RunAgain),
            (BarrierAction::Reset { parties }, _) => {
                if self.arrived > 0 {
                    self.break_round();
                }
                self.start_next_round(draft);
                self.barrier.parties = parties;
                // A reset always succeeds, and replies with 1.
                return Ok(Done(Outcome::Number(1)));
            }
            (BarrierAction::Arrive { parties, acts, .. }, None) => self.arrive(draft, operation, parties, acts),
            (BarrierAction::Leave { .. }, None) => ParticipantState::Left,
            // Any other operation needs a seat, and this keeper has none for the participant.
            (_, None) => ParticipantState::Broken,
            (_, Some(local)) if local.is_in_doubt() => self.end_doubt(action, local.seat),
            (_, Some(local)) => self.proceed(draft, action, participant, local.seat),
        };

        if has_ended(state) {
            draft.waiters.seats.remove(participant);
        }
        Ok(Done(Outcome::ParticipantState(state)))
    }

    /// Applies the arrival of a new participant. `acts` says whether it runs an action if it is the last to arrive.
    fn arrive(&mut self, draft: &mut RecordDraft<'_>, step: &Operation, parties: u64, acts: bool) -> ParticipantState {
        if self.barrier.parties != parties {
            return ParticipantState::OtherParties(self.barrier.parties);
        } else if self.barrier.broken {
            return ParticipantState::Broken;
        } else if self.barrier.acting.is_some() {
            return ParticipantState::Full { time_left_ms: None };
        }

        let participant = &step.idempotency_key;
        let round = self.barrier.round;
        let seat = BarrierSeat {
            round,
            index: self.arrived,
        };
        let is_last = seat.index + 1 >= parties;
        if is_last && !acts {
            self.start_next_round(draft);
            return ParticipantState::Opened(seat);
        }

        self.arrived += 1;
        let entry = Owner::from_text(&format!("{}:{round}", participant.as_str()));
        draft.new_participants.push(entry.clone());
        let local = LocalSeat {
            seat,
            arrival: SeatArrival::Certain { entry },
            caller: Arc::downgrade(&step.requests),
        };
        draft.waiters.seats.insert(participant.clone(), local);

        if !is_last {
            return ParticipantState::Waiting {
                seat,
                time_left_ms: None,
            };
        }
        self.barrier.acting = Some(participant.as_str().to_owned());
        ParticipantState::Acting(seat)
    }

    /// Applies the step of a participant that has arrived.
    fn proceed(
        &mut self,
        draft: &RecordDraft<'_>,
        action: BarrierAction,
        participant: &Owner,
        seat: BarrierSeat,
    ) -> ParticipantState {
        if let Some(end) = self.barrier.end_of(seat) {
            return end;
        }

        let is_acting = self.barrier.acting.as_deref() == Some(participant.as_str());
        match action {
            BarrierAction::Leave { .. } => {
                self.break_round();
                ParticipantState::Left
            }
            BarrierAction::Open { .. } if is_acting => {
                self.start_next_round(draft);
                ParticipantState::Opened(seat)
            }
            _ if is_acting => ParticipantState::Acting(seat),
            _ => ParticipantState::Waiting {
                seat,
                time_left_ms: None,
            },
        }
    }

    /// Ends the wait of a participant whose arrival is in doubt. The participant is always told that the round broke.
    ///
    /// It will then not arrive for further rounds, and the others must not keep waiting for it. So this breaks the
    /// current round, even if that is a later one than the round of `seat`. There are two exceptions, in which nothing
    /// changes:
    ///
    /// - The barrier is broken already, or the round of `seat` has broken, so the others have learned of a break.
    /// - The participant is leaving, and the round of `seat` is not the current one. It breaks only its own round.
    fn end_doubt(&mut self, action: BarrierAction, seat: BarrierSeat) -> ParticipantState {
        let has_broken = self.barrier.broken || self.barrier.broken_rounds.contains(&seat.round);
        if !has_broken && (seat.round == self.barrier.round || !matches!(action, BarrierAction::Leave { .. })) {
            self.break_round();
        }
        ParticipantState::Broken
    }

    fn break_round(&mut self) {
        self.barrier.list_as_broken();
        self.barrier.broken = true;
        self.dismiss();
    }

    fn start_next_round(&mut self, draft: &RecordDraft<'_>) {
        self.barrier.round = self.barrier.round.max(draft.stored_version()) + 1;
        self.is_new = true;
        self.barrier.broken = false;
        self.dismiss();
    }

    /// Clears the arrivals of a round that has ended.
    fn dismiss(&mut self) {
        self.barrier.acting = None;
        self.arrived = 0;
        self.has_lost_participant = false;
    }
}

/// Remembers an arrival that may or may not have been stored, because both its reply and its session were lost.
///
/// `state` is the outcome that the arrival has if the write was stored. An outcome without a seat, such as `Full`,
/// means that the arrival was not counted in either case. There is no doubt then, and its retry simply runs it again.
pub(super) fn doubt_arrival(waiters: &mut LocalWaiters, arrival: &Operation, state: ParticipantState) {
    use ParticipantState::{Acting, Opened, Waiting};
    if let Waiting { seat, .. } | Acting(seat) | Opened(seat) = state {
        let seats = waiters.seats.entry(arrival.idempotency_key.clone());
        seats.or_insert(LocalSeat {
            seat,
            arrival: SeatArrival::InDoubt,
            caller: Arc::downgrade(&arrival.requests),
        });
    }
}

/// Whether this state ends the participant's wait.
pub(super) const fn has_ended(state: ParticipantState) -> bool {
    use ParticipantState::{Broken, Left, Opened};
    matches!(state, Opened(_) | Broken | Left)
}

/// What the participants of a barrier wait to see changed. A mere arrival leaves it as it is.
#[derive(PartialEq, Eq)]
pub(super) struct RoundPhase {
    round: u64,
    is_broken: bool,
    is_acting: bool,
}

impl RoundPhase {
    /// `None` if the name is no barrier.
    pub(super) fn of(snapshot: &Snapshot) -> Option<Self> {
        let record = RecordFields::of(snapshot)
            .ok()?
            .filter(|record| record.kind == ObjectKind::Barrier)?;
        let round = CurrentRound::of(&record, snapshot).ok()?;
        Some(Self {
            round: round.barrier.round,
            is_broken: round.state().broken,
            is_acting: round.barrier.acting.is_some(),
        })
    }
}

/// The entries of the participants that have arrived in this round.
fn participants(snapshot: &Snapshot, round: u64) -> impl Iterator<Item = &Entry> {
    let suffix = format!(":{round}");
    snapshot
        .with_role(Role::Participant)
        .filter(move |entry| entry.owner.as_str().ends_with(&suffix))
}

/// Adds the barrier's counts and waiting participants to an inspection.
pub(super) fn inspect(record: &RecordFields, snapshot: &Snapshot, found: &mut Inspection) -> Result<(), StepError> {
    let round = CurrentRound::of(record, snapshot)?;
    let state = round.state();
    let waiting = participants(snapshot, round.barrier.round).take(state.waiting as usize);
    found.waiting = waiting.map(Entry::to_holder).collect();
    found.counts.parties = Some(signed(round.barrier.parties));
    found.counts.is_broken = state.broken;
    Ok(())
}
