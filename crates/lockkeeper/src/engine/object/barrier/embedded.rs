//! The cyclic barrier: a hash with the present round, the leases of those who wait in it, and each party's own record of its
//! round and place, by which it learns how that round ended however late it asks.
//!
//! A round is known to have opened if it is before the present one, not before the first that is remembered, and not among
//! the broken ones. So nothing has to be written for each round that opens, and what is lost counts as broken.

use std::collections::BTreeMap;
use std::time::Duration;

use super::BarrierSteps;
use super::action::BARRIER_REST;
use super::record::{Record, read};
use crate::base::clock::Moment;
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::{
    Action, BarrierAction, BarrierSeat, BarrierState, IDEMPOTENCY_TTL, Operation, Outcome, ParticipantState, StepError,
    Target,
};

/// The record of a party that left before it arrived: a place in a round that nobody remembers.
const LEFT: &str = "0 0";

impl Steps for BarrierSteps {
    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        let Action::Barrier(action) = step.action else {
            return Err(StepError::not_offered(&step.target));
        };
        let target = &*step.target;
        let mut party = Party {
            barrier: read(store, target)?,
            parties: target.barrier_parties_key(),
            record: target.result_key(&step.mark),
            party: step.mark.as_str(),
            target,
            store,
        };
        Ok(match action {
            BarrierAction::Arrive { parties, lease, acts } => {
                Outcome::ParticipantState(party.arrive(parties, lease, acts))
            }
            BarrierAction::Attend { lease } => Outcome::ParticipantState(party.attend(lease)),
            BarrierAction::Open => Outcome::ParticipantState(party.open()),
            BarrierAction::Leave => Outcome::ParticipantState(party.leave()),
            BarrierAction::Reset { parties } => {
                party.reset(parties);
                Outcome::Number(1)
            }
            BarrierAction::Tell => Outcome::Barrier(party.tell()),
        })
    }
}

/// One step at work.
struct Party<'a, 'b> {
    barrier: Option<Record>,
    parties: String,
    record: String,
    party: &'a str,
    target: &'a Target,
    store: &'a mut Store<'b>,
}

impl Party<'_, '_> {
    fn arrive(&mut self, parties: u64, lease: u64, acts: bool) -> ParticipantState {
        if self.place().is_some() {
            return self.attend(lease);
        }
        let mut barrier = match self.barrier.take() {
            None => Record::new(parties, self.store.now.server_time),
            Some(barrier) if barrier.parties != parties => return ParticipantState::OtherParties(barrier.parties),
            Some(barrier) => barrier,
        };
        self.sweep(&mut barrier);
        if barrier.broken {
            self.write(&barrier, lease);
            return ParticipantState::Broken;
        }
        if let Some(acting) = &barrier.acting
            && self.waiting().contains_key(acting)
        {
            self.write(&barrier, lease);
            return ParticipantState::Full {
                time_left: self.time_left(),
            };
        }
        let place = BarrierSeat {
            round: barrier.round,
            index: self.waiting().len() as u64,
        };
        let text = format!("{} {}", place.round, place.index);
        self.store
            .put_for(&self.record, Value::Text(text), lease + IDEMPOTENCY_TTL);
        let nearest = self.nearest_end();
        self.live_for(lease);
        let standing = if place.index + 1 < parties {
            self.waits(place)
        } else if acts {
            barrier.acting = Some(self.party.to_owned());
            ParticipantState::Acting(place)
        } else {
            self.begin_next(&mut barrier);
            ParticipantState::Opened(place)
        };
        if !matches!(standing, ParticipantState::Opened(_)) && self.nearest_end() < nearest {
            // Those who wait would look too late for one with a shorter lease than theirs.
            self.store.publish(&self.target.channel, 0);
        }
        self.write(&barrier, lease);
        standing
    }

    fn attend(&mut self, lease: u64) -> ParticipantState {
        let (mut barrier, place) = match self.standing() {
            Ok(live) => live,
            Err(ended) => return ended,
        };
        self.live_for(lease);
        self.store.live_for(&self.record, lease + IDEMPOTENCY_TTL);
        self.write(&barrier, lease);
        if barrier.acting.take().is_some_and(|acting| acting == self.party) {
            return ParticipantState::Acting(place);
        }
        self.waits(place)
    }

    fn open(&mut self) -> ParticipantState {
        let (mut barrier, place) = match self.standing() {
            Ok(live) => live,
            Err(ended) => return ended,
        };
        if barrier.acting.as_deref() != Some(self.party) {
            return self.waits(place);
        }
        self.begin_next(&mut barrier);
        self.write(&barrier, 0);
        ParticipantState::Opened(place)
    }

    fn leave(&mut self) -> ParticipantState {
        let Some(place) = self.place() else {
            // An arrival that comes late finds that it is over.
            let text = Value::Text(LEFT.to_owned());
            self.store.put_for(&self.record, text, IDEMPOTENCY_TTL);
            return ParticipantState::Left;
        };
        let Some(mut barrier) = self.barrier.take() else {
            return ParticipantState::Broken;
        };
        if let Some(ended) = barrier.end_of(place) {
            return ended;
        }
        self.break_round(&mut barrier);
        self.write(&barrier, 0);
        ParticipantState::Left
    }

    fn reset(&mut self, parties: u64) {
        let mut barrier = match self.barrier.take() {
            None => Record::new(parties, self.store.now.server_time),
            Some(mut barrier) => {
                if !barrier.broken && !self.waiting().is_empty() {
                    barrier.note_broken();
                }
                self.begin_next(&mut barrier);
                barrier
            }
        };
        barrier.parties = parties;
        self.write(&barrier, 0);
    }

    fn tell(&mut self) -> BarrierState {
        let Some(barrier) = self.barrier.take() else {
            return BarrierState::default();
        };
        let broken = barrier.broken || self.some_died();
        let waiting = if broken { 0 } else { self.waiting().len() as u64 };
        BarrierState::new(barrier.parties, waiting, broken)
    }

    /// The party's own round and place, if it arrived.
    fn place(&mut self) -> Option<BarrierSeat> {
        match &self.store.get(&self.record)?.value {
            Value::Text(text) => {
                let (round, index) = text.split_once(' ')?;
                Some(BarrierSeat {
                    round: round.parse().ok()?,
                    index: index.parse().ok()?,
                })
            }
            _ => None,
        }
    }

    /// The party's round, if it is still waited for, or how it ended.
    fn standing(&mut self) -> Result<(Record, BarrierSeat), ParticipantState> {
        let place = self.place().ok_or(ParticipantState::Broken)?;
        let mut barrier = self.barrier.take().ok_or(ParticipantState::Broken)?;
        if let Some(ended) = barrier.end_of(place) {
            return Err(ended);
        }
        if self.sweep(&mut barrier) {
            self.write(&barrier, 0);
        }
        if barrier.broken || !self.waiting().contains_key(self.party) {
            return Err(ParticipantState::Broken);
        }
        Ok((barrier, place))
    }

    /// Breaks the round if one of its parties has not been heard of for its lease.
    fn sweep(&mut self, barrier: &mut Record) -> bool {
        let died = !barrier.broken && self.some_died();
        if died {
            self.break_round(barrier);
        }
        died
    }

    fn some_died(&mut self) -> bool {
        let now = self.store.now.milliseconds();
        self.waiting().values().any(|end| *end <= now)
    }

    fn break_round(&mut self, barrier: &mut Record) {
        barrier.note_broken();
        barrier.broken = true;
        barrier.acting = None;
        self.let_go();
    }

    fn begin_next(&mut self, barrier: &mut Record) {
        barrier.round = (barrier.round + 1).max(self.store.now.server_time);
        barrier.broken = false;
        barrier.acting = None;
        self.let_go();
    }

    /// Nobody waits in the round any more, and those who do not know yet are told.
    fn let_go(&mut self) {
        self.store.remove(&self.parties);
        self.store.publish(&self.target.channel, 0);
    }

    /// Who waits in the round, each until when it counts as alive.
    fn waiting(&mut self) -> BTreeMap<String, i64> {
        ends_of(self.store, &self.parties)
    }

    fn nearest_end(&mut self) -> Option<i64> {
        self.waiting().into_values().min()
    }

    /// Lets the party count as alive for so many milliseconds, never less than it did.
    fn live_for(&mut self, lease: u64) {
        let mut ends = self.waiting();
        let wanted = self.store.now.milliseconds() + i64::try_from(lease).unwrap_or(i64::MAX);
        let end = ends.entry(self.party.to_owned()).or_insert(wanted);
        *end = wanted.max(*end);
        let expiry = self.expiry_of(&self.parties.clone(), lease);
        self.store.put(&self.parties, Value::Scores(ends), Some(expiry));
    }

    fn waits(&mut self, place: BarrierSeat) -> ParticipantState {
        ParticipantState::Waiting {
            place,
            time_left: self.time_left(),
        }
    }

    /// How long the nearest lease has left.
    fn time_left(&mut self) -> Option<u64> {
        let now = self.store.now.milliseconds();
        self.nearest_end().map(|end| u64::try_from(end - now).unwrap_or(0))
    }

    fn write(&mut self, barrier: &Record, lease: u64) {
        let key = self.target.name.as_str();
        let expiry = self.expiry_of(key, lease);
        self.store.put(key, Value::Hash(barrier.fields()), Some(expiry));
    }

    /// The end of a key that outlives a lease, and no sooner than it had.
    fn expiry_of(&mut self, key: &str, lease: u64) -> Moment {
        let wanted = self.store.now.at.plus(Duration::from_millis(lease + BARRIER_REST));
        let present = self.store.get(key).and_then(|entry| entry.expiry);
        present.map_or(wanted, |present| present.max(wanted))
    }
}

fn ends_of(store: &mut Store<'_>, parties: &str) -> BTreeMap<String, i64> {
    match store.get(parties).map(|entry| &entry.value) {
        Some(Value::Scores(ends)) => ends.clone(),
        _ => BTreeMap::new(),
    }
}
