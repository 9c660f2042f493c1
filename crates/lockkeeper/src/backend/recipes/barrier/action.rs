//! The operations of a barrier, and their results.

/// An operation on a barrier. Each may be retried.
///
/// A participant is identified by its idempotency key, which it keeps from its arrival until it leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BarrierAction {
    /// Joins the current round. The last participant opens it: at once, or with `Open` if it `acts`.
    Arrive { parties: u64, lease: u64, acts: bool },
    /// Renews the participant's lease (in milliseconds), and returns the state of its round.
    Heartbeat { lease: u64 },
    /// Opens the round after the last participant has run its action.
    Open,
    /// Leaves the round, which breaks it unless it has opened.
    Leave,
    /// Breaks the current round if it has participants, and starts a new one.
    Reset { parties: u64 },
    /// Returns the state of the barrier.
    Query,
}

/// The state of a round, as one participant sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParticipantState {
    /// The round is not open yet. The next lease expires in `time_left` milliseconds.
    Waiting { seat: BarrierSeat, time_left: Option<u64> },
    /// This participant arrived last, and must run its action.
    Acting(BarrierSeat),
    /// All participants have arrived, and the action has run.
    Opened(BarrierSeat),
    /// The round is broken, or no longer on record.
    Broken,
    /// This step broke the round.
    Left,
    /// The barrier has this other number of participants.
    OtherParties(u64),
    /// The round is full and its action is running, so the caller must arrive again. The next lease expires in
    /// `time_left` milliseconds.
    Full { time_left: Option<u64> },
}

/// A participant's round, and its arrival index from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BarrierSeat {
    pub(crate) round: u64,
    pub(crate) index: u64,
}

/// The state of a [`Barrier`](crate::Barrier) on the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BarrierState {
    /// The number of participants that a round needs. `None` if the barrier has expired or was never used.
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
