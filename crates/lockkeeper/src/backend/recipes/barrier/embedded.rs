//! The embedded steps of the barrier. They do on the in-memory store what its Lua scripts do on Redis.
//!
//! A barrier consists of these keys:
//!
//! - A hash with the current round and the recent broken rounds ([`BarrierRecord`]).
//! - A sorted set of the participants in the current round, scored by the expiry of their leases.
//! - A *seat* for each participant: a key with its round and its arrival index. The seat outlives the round, so a
//!   participant whose request comes late still learns how its round has ended.
//!
//! To learn how a past round has ended, a participant looks it up in the hash. The hash lists the broken rounds, and
//! that list is complete from the round `since` on. There are three cases:
//!
//! - The round is in the list, so it has broken.
//! - It is not in the list and not older than `since`, so it has opened.
//! - It is older than `since`, as when the hash was lost and created again. Its outcome is unknown, so it counts as
//!   broken.
//!
//! Each participant has a lease, which it renews with *heartbeats*. The keys outlast the leases:
//!
//! - The hash and the sorted set stay for another `BARRIER_IDLE_TTL`.
//! - A seat stays for another `IDEMPOTENCY_TTL_MS`. That is longer than a client retries, so a retried arrival always
//!   finds its seat, and is not counted twice.

use super::record::{BarrierRecord, read};
use super::{BARRIER_IDLE_TTL, BarrierSteps, REVOKED_SEAT, ROUND_CHANGED};
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::{Store, Value, signed};
use crate::engine::{
    Action, BarrierAction, BarrierSeat, BarrierState, IDEMPOTENCY_TTL_MS, Operation, Outcome, ParticipantState,
    StepError, Target,
};

impl Steps for BarrierSteps {
    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        let Action::Barrier(action) = step.action else {
            return Err(StepError::not_offered(&step.target));
        };
        let target = &*step.target;
        let mut context = BarrierContext {
            barrier: read(store, target)?,
            leases_key: target.barrier_parties_key(),
            seat_key: target.result_key(&step.idempotency_key),
            participant: step.idempotency_key.as_str(),
            target,
            store,
        };

        Ok(Outcome::ParticipantState(match action {
            BarrierAction::Arrive {
                parties,
                lease_ms,
                acts,
            } => context.arrive(parties, lease_ms, acts),
            BarrierAction::Heartbeat { lease_ms } => context.heartbeat(lease_ms),
            BarrierAction::Open { .. } => context.open(),
            BarrierAction::Leave { .. } => context.leave(),
            BarrierAction::Reset { parties } => return Ok(context.reset(parties)),
            BarrierAction::Query => return Ok(Outcome::Barrier(context.query())),
        }))
    }
}

/// The state and the keys on which one step works.
struct BarrierContext<'a, 'b> {
    /// The barrier's hash as the step has read it, or `None` if the barrier does not exist.
    barrier: Option<BarrierRecord>,
    /// The key of the sorted set of participants.
    leases_key: String,
    seat_key: String,
    /// The participant's id, which is the idempotency key of all its steps.
    participant: &'a str,
    target: &'a Target,
    store: &'a mut Store<'b>,
}

impl BarrierContext<'_, '_> {
    /// Adds the participant to the current round. If it already has a seat, the request is a retry and acts as a
    /// heartbeat.
    fn arrive(&mut self, parties: u64, lease: u64, acts: bool) -> ParticipantState {
        if self.seat().is_some() {
            return self.heartbeat(lease);
        }

        let mut barrier = match self.barrier.take() {
            None => BarrierRecord::new(parties, self.store.now.server_time),
            Some(barrier) if barrier.parties != parties => return ParticipantState::OtherParties(barrier.parties),
            Some(barrier) => barrier,
        };

        self.break_if_expired(&mut barrier);
        let state = if barrier.broken {
            ParticipantState::Broken
        } else if barrier.acting.as_ref().is_some_and(|acting| self.is_waiting(acting)) {
            ParticipantState::Full {
                time_left_ms: self.time_left(),
            }
        } else {
            self.take_seat(&mut barrier, lease, acts)
        };

        self.write_outlasting(&barrier, lease);
        if matches!(state, ParticipantState::Opened(_)) {
            self.vacate();
        }
        state
    }

    /// Gives the participant its seat. The last participant opens the round, unless it must first run its action
    /// (`acts`).
    fn take_seat(&mut self, barrier: &mut BarrierRecord, lease: u64, acts: bool) -> ParticipantState {
        let round = barrier.round;
        let index = self.waiting();
        let seat = BarrierSeat { round, index };
        let stored = format!("{round} {index}");
        self.store.put_text(&self.seat_key, &stored, lease + IDEMPOTENCY_TTL_MS);

        let is_last = index + 1 >= barrier.parties;
        if is_last && !acts {
            self.start_next_round(barrier);
            return ParticipantState::Opened(seat);
        }

        let before = self.time_left();
        self.extend_lease(lease);
        if self.time_left() < before {
            // This participant's lease now expires before all others. An expiry breaks the round without a signal, so
            // each participant has set a timer for the earliest expiry that it knows of. Wake them, so that they ask
            // again and learn the earlier time.
            self.store.publish(self.target.channel(), ROUND_CHANGED);
        }

        if !is_last {
            return self.waiting_state(seat);
        }
        barrier.acting = Some(self.participant.to_owned());
        ParticipantState::Acting(seat)
    }

    /// Renews the participant's lease, and returns the state of its round.
    fn heartbeat(&mut self, lease: u64) -> ParticipantState {
        let (mut barrier, seat) = match self.running_round() {
            Ok(live) => live,
            Err(ended) => return ended,
        };

        self.extend_lease(lease);
        self.store.extend(&self.seat_key, lease + IDEMPOTENCY_TTL_MS);
        self.write_outlasting(&barrier, lease);

        if barrier.acting.take().is_some_and(|acting| acting == self.participant) {
            return ParticipantState::Acting(seat);
        }
        self.waiting_state(seat)
    }

    /// Opens the round, if this participant has arrived last and has run its action.
    fn open(&mut self) -> ParticipantState {
        let (mut barrier, seat) = match self.running_round() {
            Ok(live) => live,
            Err(ended) => return ended,
        };
        if barrier.acting.as_deref() != Some(self.participant) {
            return self.waiting_state(seat);
        }

        self.start_next_round(&mut barrier);
        self.write(&barrier);
        self.vacate();
        ParticipantState::Opened(seat)
    }

    /// Removes the participant. That breaks its round, unless the round has already ended.
    fn leave(&mut self) -> ParticipantState {
        let Some(seat) = self.seat() else {
            self.store.put_text(&self.seat_key, REVOKED_SEAT, IDEMPOTENCY_TTL_MS);
            return ParticipantState::Left;
        };
        let Some(mut barrier) = self.barrier.take() else {
            return ParticipantState::Broken;
        };
        if let Some(ended) = barrier.end_of(seat) {
            return ended;
        }

        self.break_round(&mut barrier);
        self.write(&barrier);
        ParticipantState::Left
    }

    /// Starts a new round. The current one is listed as broken if it has participants.
    fn reset(&mut self, parties: u64) -> Outcome {
        let mut barrier = match self.barrier.take() {
            None => BarrierRecord::new(parties, self.store.now.server_time),
            Some(mut barrier) => {
                if !barrier.broken && self.waiting() > 0 {
                    barrier.list_as_broken();
                }
                self.start_next_round(&mut barrier);
                barrier
            }
        };

        barrier.parties = parties;
        self.write(&barrier);
        self.vacate();
        Outcome::Number(1)
    }

    fn query(&mut self) -> BarrierState {
        let Some(barrier) = self.barrier.take() else {
            return BarrierState::default();
        };

        // A query writes nothing. So it reports a round with an expired lease as broken, but does not store the break.
        let broken = barrier.broken || self.time_left() == Some(0);
        BarrierState::new(barrier.parties, if broken { 0 } else { self.waiting() }, broken)
    }

    /// The participant's seat, if it has arrived.
    fn seat(&mut self) -> Option<BarrierSeat> {
        let (round, index) = self.store.text(&self.seat_key)?.split_once(' ')?;
        Some(BarrierSeat {
            round: round.parse().ok()?,
            index: index.parse().ok()?,
        })
    }

    /// Returns the barrier and the participant's seat if its round is still running. The error says how the round has
    /// ended.
    fn running_round(&mut self) -> Result<(BarrierRecord, BarrierSeat), ParticipantState> {
        let seat = self.seat().ok_or(ParticipantState::Broken)?;
        let mut barrier = self.barrier.take().ok_or(ParticipantState::Broken)?;
        if let Some(ended) = barrier.end_of(seat) {
            return Err(ended);
        }

        if self.break_if_expired(&mut barrier) {
            self.write(&barrier);
        }
        if barrier.broken || !self.is_waiting(self.participant) {
            return Err(ParticipantState::Broken);
        }
        Ok((barrier, seat))
    }

    /// Breaks the round if a participant's lease has expired. Returns whether it did.
    fn break_if_expired(&mut self, barrier: &mut BarrierRecord) -> bool {
        let expired = !barrier.broken && self.time_left() == Some(0);
        if expired {
            self.break_round(barrier);
        }
        expired
    }

    fn break_round(&mut self, barrier: &mut BarrierRecord) {
        barrier.list_as_broken();
        barrier.broken = true;
        self.dismiss(barrier);
    }

    fn start_next_round(&mut self, barrier: &mut BarrierRecord) {
        barrier.round = (barrier.round + 1).max(self.store.now.server_time);
        barrier.broken = false;
        self.dismiss(barrier);
    }

    /// Removes all participants from the round and wakes them.
    fn dismiss(&mut self, barrier: &mut BarrierRecord) {
        barrier.acting = None;
        self.store.remove(&self.leases_key);
        self.store.publish(self.target.channel(), ROUND_CHANGED);
    }

    /// The number of participants in the current round.
    fn waiting(&mut self) -> u64 {
        self.store.count_members(&self.leases_key) as u64
    }

    /// Whether the participant is in the current round. The one that runs its action counts too.
    fn is_waiting(&mut self, participant: &str) -> bool {
        self.store.score(&self.leases_key, participant).is_some()
    }

    /// Extends the participant's lease to `lease` milliseconds. A longer one is kept.
    fn extend_lease(&mut self, lease: u64) {
        let key = &self.leases_key;
        let expiry = self.store.now.milliseconds() + signed(lease);
        self.store.add_score(key, self.participant.to_owned(), expiry, i64::max);
        self.store.extend(key, lease + BARRIER_IDLE_TTL);
    }

    fn waiting_state(&mut self, seat: BarrierSeat) -> ParticipantState {
        ParticipantState::Waiting {
            seat,
            time_left_ms: self.time_left(),
        }
    }

    /// The milliseconds until the earliest lease of any participant expires. It is 0 if one has expired, and `None` if
    /// the round has no participants.
    fn time_left(&mut self) -> Option<u64> {
        let (first, _) = self.store.sorted(&self.leases_key).next()?;
        Some(self.store.now.until(first))
    }

    fn write(&mut self, barrier: &BarrierRecord) {
        self.store.update(self.target.key(), Value::Hash(barrier.fields()));
        self.store.extend(self.target.key(), BARRIER_IDLE_TTL);
    }

    fn write_outlasting(&mut self, barrier: &BarrierRecord, lease: u64) {
        self.write(barrier);
        self.store.extend(self.target.key(), lease + BARRIER_IDLE_TTL);
    }

    /// Shortens the TTL of a barrier whose new round has no participants yet.
    ///
    /// Only the participants of the previous round still need the hash, to learn how that round has ended. They can do
    /// so only while their seats last, so the hash need not last longer.
    fn vacate(&mut self) {
        let key = self.target.key();
        // The hash's TTL is the longest lease plus `BARRIER_IDLE_TTL`. Cut it to that lease plus
        // `IDEMPOTENCY_TTL_MS`, which is how long the seats last.
        let lease_left = self.store.ttl(key).unwrap_or(0).saturating_sub(BARRIER_IDLE_TTL);
        self.store.clamp_ttl(key, 0, lease_left + IDEMPOTENCY_TTL_MS);
    }
}
