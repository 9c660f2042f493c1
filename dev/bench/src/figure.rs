//! The figures that the benchmark measures, such as locks per second, and their statistics over the rounds.

use std::collections::BTreeMap;

/// One measured quantity. Costs are per pair of lock and unlock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Figure {
    Rate,
    /// The median time from the call that acquires a lock until it returns.
    MedianWait,
    LongestWait,
    /// The most by which a free lock takes longer on a keeper with many jobs than on a second keeper.
    ExtraWait,
    /// The time from when many jobs come due until the last of them runs.
    LastRun,
    /// The time from the call that opens a latch or barrier until its last waiter has returned.
    WakeTime,
    /// The same, divided by the number of waiters.
    WakeTimeEach,
    /// The time from one release to the next, while a crowd disperses.
    ReleaseTime,
    /// The time of a pair on a name that has had many holds, in percent of that on a new name.
    HistoryCost,
    /// The processor time of the client's process.
    ClientTime,
    /// The processor time of all servers.
    ServerTime,
    /// The client's memory while the locks are held.
    ClientBytes,
    /// What the server stores while the locks are held.
    ServerBytes,
    /// The keys or nodes that remain after the last unlock.
    KeysLeft,
    /// What the server still stores after the last unlock.
    BytesLeft,
    Requests,
    /// The scripts that each Redis server with the lock runs.
    Scripts,
    /// The writes that the server commits to its log.
    Writes,
}

/// The figures of one contender in one round.
pub(crate) type Figures = BTreeMap<Figure, f64>;

impl Figure {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Rate => "pairs/s",
            Self::MedianWait => "median wait, ms",
            Self::LongestWait => "longest wait, ms",
            Self::ExtraWait => "another lock's extra wait, ms",
            Self::LastRun => "last run after, ms",
            Self::WakeTime => "all awake, ms",
            Self::WakeTimeEach => "waking each, µs",
            Self::ReleaseTime => "each turn, µs",
            Self::HistoryCost => "time, % of a new name's",
            Self::ClientTime => "client, µs",
            Self::ServerTime => "server, µs",
            Self::ClientBytes => "client, bytes",
            Self::ServerBytes => "server, bytes",
            Self::KeysLeft => "keys left",
            Self::BytesLeft => "bytes left",
            Self::Requests => "requests",
            Self::Scripts => "scripts",
            Self::Writes => "writes",
        }
    }

    /// Whether it is the cost of one hold or waiter, which should not grow with their number.
    pub(crate) const fn is_cost(self) -> bool {
        !matches!(
            self,
            Self::Rate | Self::MedianWait | Self::LongestWait | Self::ExtraWait | Self::LastRun | Self::WakeTime
        )
    }

    /// The better of two values.
    pub(crate) fn better(self, one: f64, other: f64) -> f64 {
        if self == Self::Rate {
            one.max(other)
        } else {
            one.min(other)
        }
    }
}

/// The middle value, if there is any.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some(f64::midpoint(values[last / 2], values[last.div_ceil(2)]))
}

#[cfg(test)]
mod tests {
    use super::median;

    #[test]
    fn the_median_is_the_middle() {
        assert_eq!(median([]), None);
        assert_eq!(median([3.0, 9.0, 1.0]), Some(3.0));
        assert_eq!(median([4.0, 1.0, 2.0, 9.0]), Some(3.0));
    }
}
