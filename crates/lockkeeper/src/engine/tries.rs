//! How the tries of a job's scheduled time are stored, and what an inspection reports of them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The tries of a [`Job`](crate::Job) that have ended without a recorded run, from an
/// [inspection](crate::Inspection::failed_tries).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedTries {
    /// Their scheduled time, rounded up to half a second.
    pub due: SystemTime,
    /// How many have failed, were cut short or have crashed, on all replicas together. It is at least 1, and leaves out
    /// the tries that were [returned](crate::guide::jobs#deployments).
    pub count: u32,
}

/// The tries of one scheduled time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) begun: u32,
    /// How many of those have ended through no fault of their work.
    pub(crate) returned: u32,
}

impl Tally {
    /// The two numbers come from separate reads, between which another try may have begun and been returned.
    pub(crate) fn new(begun: u32, returned: u32) -> Self {
        let returned = returned.min(begun);
        Self { begun, returned }
    }

    /// A try that is still running counts too.
    pub(crate) const fn failed(self) -> u32 {
        self.begun - self.returned
    }

    /// Combines two views of the same tries. Neither number ever falls.
    pub(crate) fn merged(self, other: Self) -> Self {
        Self::new(self.begun.max(other.begun), self.returned.max(other.returned))
    }
}

/// Scheduled times are at least a second apart, so each has one such span to itself.
const SLOT_MS: u32 = 500;

/// How many tries of one scheduled time have begun, or how many were returned.
///
/// Every store keeps each number as the mark of a reserved name: the time in milliseconds, rounded up to a multiple of
/// [`SLOT_MS`], plus the count. Such a number rises with each try and each time, as a mark must.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TryRecord {
    slot: SystemTime,
    count: u32,
}

impl TryRecord {
    /// The count stays at this.
    pub(crate) const MAX_COUNT: u32 = SLOT_MS - 1;

    pub(crate) fn new(due: SystemTime, count: u32) -> Self {
        Self {
            slot: Self::of_mark(due + milliseconds(SLOT_MS - 1)).slot,
            count: count.min(Self::MAX_COUNT),
        }
    }

    pub(crate) fn of_mark(mark: SystemTime) -> Self {
        let count = mark.duration_since(UNIX_EPOCH).unwrap_or_default().subsec_millis() % SLOT_MS;
        Self {
            slot: mark - milliseconds(count),
            count,
        }
    }

    pub(crate) fn to_mark(self) -> SystemTime {
        self.slot + milliseconds(self.count)
    }

    /// The count for a scheduled time. `None` if a later time has replaced it.
    pub(crate) fn count_for(self, due: SystemTime) -> Option<u32> {
        let slot = Self::new(due, 0).slot;
        (self.slot <= slot).then_some(if self.slot == slot { self.count } else { 0 })
    }

    /// The failed tries of a job with this `mark`. The latest try has not ended while its lock `is_held`.
    pub(crate) fn failures(self, mark: Option<SystemTime>, is_held: bool) -> Option<FailedTries> {
        let is_recorded = mark.is_some_and(|mark| Self::new(mark, 0).slot >= self.slot);
        let count = self.count.saturating_sub(is_held.into());
        (!is_recorded && count > 0).then_some(FailedTries { due: self.slot, count })
    }
}

impl FailedTries {
    /// Leaves out the tries that the record of `returns` has for this time.
    pub(crate) fn without(self, returns: Option<TryRecord>) -> Option<Self> {
        let returned = returns.and_then(|returns| returns.count_for(self.due));
        let count = self.count.saturating_sub(returned.unwrap_or(0));
        (count > 0).then_some(Self { count, ..self })
    }
}

fn milliseconds(count: u32) -> Duration {
    Duration::from_millis(count.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_rise_and_keep_the_shortest_gaps_apart() {
        for period in [1_000, 1_001, 1_499, 1_500, 86_400_000] {
            let mut last = UNIX_EPOCH;
            for due in (1..1_000).map(|number| UNIX_EPOCH + milliseconds(period) * number) {
                assert_eq!(TryRecord::of_mark(last).count_for(due), Some(0));
                for count in [1, 2, TryRecord::MAX_COUNT] {
                    let mark = TryRecord::new(due, count).to_mark();
                    assert!(std::mem::replace(&mut last, mark) < mark);

                    let (record, earlier) = (TryRecord::of_mark(mark), due - milliseconds(period));
                    assert_eq!((record.count_for(due), record.count_for(earlier)), (Some(count), None));
                    assert_eq!(record.failures(Some(earlier), false).unwrap().count, count);
                    assert_eq!(record.failures(Some(due), false), None);
                }
            }
        }
    }
}
