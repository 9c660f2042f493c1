//! What is stored of a barrier.

use std::collections::{BTreeMap, VecDeque};

use super::BARRIER;
use super::action::BROKEN_ROUNDS;
use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::{BarrierSeat, Cause, ParticipantState, StepError, Target};

#[derive(Clone)]
pub(crate) struct Record {
    pub(crate) parties: u64,
    pub(crate) round: u64,
    pub(crate) broken: bool,
    /// The first round of which it is known how it ended.
    pub(crate) since: u64,
    pub(crate) broken_rounds: VecDeque<u64>,
    /// The party that came last, while its action runs.
    pub(crate) acting: Option<String>,
}

/// What is stored; anything but a barrier is an error.
pub(crate) fn read(store: &mut Store<'_>, target: &Target) -> Result<Option<Record>, StepError> {
    let wrong = |kind: String| StepError::none(Cause::WrongKind(kind));
    match store.get(&target.barrier_parties_key()).map(|entry| &entry.value) {
        None | Some(Value::Scores(_)) => {}
        Some(other) => return Err(wrong(other.kind())),
    }
    let Some(entry) = store.get(target.name.as_str()) else {
        return Ok(None);
    };
    match &entry.value {
        Value::Hash(fields) if fields.get("mode").is_some_and(|mode| mode == BARRIER.mode) => {
            parse(fields).map(Some).ok_or_else(|| wrong("hash".to_owned()))
        }
        other => Err(wrong(other.kind())),
    }
}

fn parse(fields: &BTreeMap<String, String>) -> Option<Record> {
    let number = |field: &str| fields.get(field)?.parse().ok().filter(|number| *number < 1 << 53);
    let rounds = fields.get("broken_rounds").map_or("", String::as_str);
    Some(Record {
        parties: number("parties")?,
        round: number("round")?,
        since: number("since")?,
        broken: fields.contains_key("broken"),
        broken_rounds: rounds
            .split_whitespace()
            .map(|round| round.parse().ok())
            .collect::<Option<_>>()?,
        acting: fields.get("acting").cloned(),
    })
}

impl Record {
    pub(crate) fn new(parties: u64, round: u64) -> Self {
        Self {
            parties,
            round,
            broken: false,
            since: round,
            broken_rounds: VecDeque::new(),
            acting: None,
        }
    }

    pub(crate) fn fields(&self) -> BTreeMap<String, String> {
        let rounds: Vec<String> = self.broken_rounds.iter().map(u64::to_string).collect();
        let mut fields = BTreeMap::from([
            ("mode".to_owned(), BARRIER.mode.to_owned()),
            ("parties".to_owned(), self.parties.to_string()),
            ("round".to_owned(), self.round.to_string()),
            ("since".to_owned(), self.since.to_string()),
            ("broken_rounds".to_owned(), rounds.join(" ")),
        ]);
        if self.broken {
            fields.insert("broken".to_owned(), "1".to_owned());
        }
        if let Some(acting) = &self.acting {
            fields.insert("acting".to_owned(), acting.clone());
        }
        fields
    }

    /// How the round of this place ended; `None` while it has not.
    pub(crate) fn end_of(&self, place: BarrierSeat) -> Option<ParticipantState> {
        if place.round == self.round {
            return self.broken.then_some(ParticipantState::Broken);
        }
        let opened = (self.since..self.round).contains(&place.round) && !self.broken_rounds.contains(&place.round);
        Some(if opened {
            ParticipantState::Opened(place)
        } else {
            ParticipantState::Broken
        })
    }

    /// Remembers the present round as broken, and forgets the oldest of too many: nothing is known of rounds up to that.
    pub(crate) fn note_broken(&mut self) {
        self.broken_rounds.push_back(self.round);
        if self.broken_rounds.len() > BROKEN_ROUNDS
            && let Some(oldest) = self.broken_rounds.pop_front()
        {
            self.since = oldest + 1;
        }
    }
}
