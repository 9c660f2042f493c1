//! What the steps of a cyclic barrier say and answer. Redisson has no barrier: the layout is ours.

use crate::engine::Target;

/// What a party of a barrier does, or somebody beside it. A party is known by the mark of its operations, which is its own
/// from its arrival until it leaves; each of its steps may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BarrierAction {
    /// Join the present round. Who comes last opens it, at once or, if it `acts`, when it says so.
    Arrive { parties: u64, lease: u64, acts: bool },
    /// Tell how the party's round stands, and let it count as alive for so many milliseconds.
    Attend { lease: u64 },
    /// The action of the party that came last is done: open the round.
    Open,
    /// Go away. A round that is not open yet is broken by that.
    Leave,
    /// Break the present round if somebody waits in it, and begin a new one.
    Reset { parties: u64 },
    /// Tell how the barrier stands.
    Tell,
}

/// What a party is told of its round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParticipantState {
    /// It is not open yet; the next party that is not heard of ends in so many milliseconds.
    Waiting { place: BarrierSeat, time_left: Option<u64> },
    /// All have come, this one last: its action is awaited.
    Acting(BarrierSeat),
    /// All have come, and its action is done.
    Opened(BarrierSeat),
    /// It was broken, or nothing is known of it any more.
    Broken,
    /// It was broken by this very step.
    Left,
    /// The barrier is one of another number of parties.
    OtherParties(u64),
    /// All have come before it, and one of them acts: it has no place yet, and comes again. The next of them that is not heard of
    /// ends in so many milliseconds.
    Full { time_left: Option<u64> },
}

/// A party's round, and how many came before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BarrierSeat {
    pub(crate) round: u64,
    pub(crate) index: u64,
}

/// The state of a [`Barrier`](crate::Barrier) on the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BarrierState {
    /// The number of participants that a round needs. `None` if the barrier has not been used for an hour.
    pub parties: Option<u32>,
    /// The number of participants that are waiting.
    pub waiting: u32,
    /// Whether the barrier is broken.
    pub broken: bool,
}

impl BarrierState {
    /// Converts the stored numbers. `parties` is 0 if the barrier does not exist.
    pub(crate) fn new(parties: u64, waiting: u64, broken: bool) -> Self {
        Self {
            parties: (parties > 0).then(|| parties.try_into().unwrap_or(u32::MAX)),
            waiting: waiting.try_into().unwrap_or(u32::MAX),
            broken,
        }
    }
}

/// How much longer than the lease of its parties a barrier is remembered, in milliseconds.
pub(crate) const BARRIER_REST: u64 = 60 * 60 * 1000;

/// How many broken rounds a barrier remembers. Of a round before those nobody can tell that it opened.
pub(crate) const BROKEN_ROUNDS: usize = 32;

impl Target {
    /// Who waits in the present round of a barrier, each until when it counts as alive, in milliseconds of the server's time.
    pub(crate) fn barrier_parties_key(&self) -> String {
        self.name.prefixed("lockkeeper_barrier_parties")
    }
}
