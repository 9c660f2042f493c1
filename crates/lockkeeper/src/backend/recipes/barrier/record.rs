//! The Redis hash of a barrier as a Rust struct. The barrier's Rust model reads it, changes it and writes it back.
//!
//! A participant may ask about its round only after further rounds have begun, for example because its process was
//! paused. It must still learn whether its round *opened*, which means that all participants arrived and may go on, or
//! broke. So the hash stores the outcomes of past rounds as well as the current round.

use std::collections::{BTreeMap, VecDeque};

use super::MAX_BROKEN_ROUNDS;
use crate::backend::recipes::store::{Store, wrong_kind};
use crate::backend::recipes::stored::{BARRIER_MODE, NUMBER_LIMIT};
use crate::engine::{BarrierSeat, ParticipantState, StepError, Target};

/// The fields of a barrier's hash.
#[derive(Default)]
pub(crate) struct BarrierRecord {
    /// The number of participants that a round needs.
    pub(crate) parties: u64,
    /// The number of the current round: the server time in microseconds at which it began, or the previous number plus
    /// one if that is higher.
    ///
    /// A plain counter would restart if the hash were lost, and an old seat could then match a new round.
    pub(crate) round: u64,
    /// Whether the current round is broken.
    pub(crate) broken: bool,
    /// The oldest round whose outcome is still known. A participant of an earlier round is told that it broke.
    pub(crate) since: u64,
    /// The recent rounds that have broken, oldest first. Any other past round from `since` on has opened.
    pub(crate) broken_rounds: VecDeque<u64>,
    /// The id of the participant that arrived last, while it runs its action. The round opens after that action.
    pub(crate) acting: Option<String>,
}

/// Reads the barrier, or returns `None` if it does not exist. Fails if one of its keys holds another kind of object.
pub(crate) fn read(store: &mut Store<'_>, target: &Target) -> Result<Option<BarrierRecord>, StepError> {
    store.check_kind(&target.barrier_parties_key(), "zset")?;
    store.check_kind(target.key(), &format!("hash {BARRIER_MODE}"))?;
    let barrier = store.hash(target.key()).map(|fields| parse(fields));
    barrier
        .map(|barrier| barrier.ok_or_else(|| wrong_kind("hash")))
        .transpose()
}

/// Parses the fields of the hash. Returns `None` if they are malformed.
pub(crate) fn parse(fields: &BTreeMap<String, String>) -> Option<BarrierRecord> {
    let number = |field: &str| fields.get(field)?.parse().ok().filter(|number| *number < NUMBER_LIMIT);
    let rounds = fields.get("broken_rounds").map_or("", String::as_str);
    Some(BarrierRecord {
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

impl BarrierRecord {
    /// A barrier in its first round. It knows of no earlier rounds.
    pub(crate) fn new(parties: u64, round: u64) -> Self {
        Self {
            parties,
            round,
            since: round,
            ..Self::default()
        }
    }

    /// The fields to store in the hash.
    pub(crate) fn fields(&self) -> BTreeMap<String, String> {
        let rounds: Vec<String> = self.broken_rounds.iter().map(u64::to_string).collect();
        let mut fields = BTreeMap::new();
        fields.extend([
            ("mode".to_owned(), BARRIER_MODE.to_owned()),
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

    /// How the round of this seat ended; `None` if it is still running.
    pub(crate) fn end_of(&self, seat: BarrierSeat) -> Option<ParticipantState> {
        if seat.round == self.round {
            return self.broken.then_some(ParticipantState::Broken);
        }
        let opened = (self.since..self.round).contains(&seat.round) && !self.broken_rounds.contains(&seat.round);
        Some(if opened {
            ParticipantState::Opened(seat)
        } else {
            ParticipantState::Broken
        })
    }

    /// Adds the current round to `broken_rounds`, as `record_broken` does in Lua.
    ///
    /// If that list is full, its oldest round is dropped. A past round that is not in the list counts as opened, which
    /// would be wrong for the dropped one. So `since` moves past it, and it still counts as broken.
    pub(crate) fn list_as_broken(&mut self) {
        self.broken_rounds.push_back(self.round);
        if self.broken_rounds.len() > MAX_BROKEN_ROUNDS
            && let Some(oldest) = self.broken_rounds.pop_front()
        {
            self.since = oldest + 1;
        }
    }
}
