//! Divides a sale among processes.

use crate::arguments::Strategy;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

/// One process's share of a sale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The prefix of all keys of this sale.
    pub(crate) prefix: String,
    /// How the buyers are synchronized.
    pub(crate) strategy: Strategy,
    /// The process's number.
    pub(crate) process: u64,
    /// The number of concurrent buyers.
    pub(crate) buyers: u64,
    /// The number of purchase attempts, across all buyers.
    pub(crate) requests: u64,
    /// Extra time between the read and the write of each purchase.
    pub(crate) work: Duration,
}

impl Plan {
    /// The whole sale in one process.
    pub(crate) fn new(prefix: String, strategy: Strategy, buyers: u64, requests: u64) -> Self {
        Self {
            prefix,
            strategy,
            process: 0,
            buyers,
            requests,
            work: Duration::ZERO,
        }
    }

    /// Reads what `Display` wrote for a worker.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        Some(Self {
            prefix: words.next()?.to_owned(),
            strategy: Strategy::named(words.next()?).ok()?,
            process: words.next()?.parse().ok()?,
            buyers: words.next()?.parse().ok()?,
            requests: words.next()?.parse().ok()?,
            work: Duration::from_micros(words.next()?.parse().ok()?),
        })
    }

    /// Divides the sale evenly. Uses fewer processes if one would otherwise have no buyer or no request.
    pub(crate) fn share(&self, processes: u64) -> Vec<Self> {
        let processes = processes.min(self.buyers).min(self.requests).max(1);
        let part = |whole: u64, number: u64| whole / processes + u64::from(number < whole % processes);
        (0..processes)
            .map(|process| Self {
                process,
                buyers: part(self.buyers, process),
                requests: part(self.requests, process),
                ..self.clone()
            })
            .collect()
    }
}

impl Display for Plan {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let strategy = self.strategy.name();
        let work = self.work.as_micros();
        write!(
            formatter,
            "{} {strategy} {} {} {} {work}",
            self.prefix, self.process, self.buyers, self.requests
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(buyers: u64, requests: u64) -> Plan {
        Plan::new("p".to_owned(), Strategy::Spin, buyers, requests)
    }

    #[test]
    fn shares_add_up_and_nobody_is_idle() {
        for (buyers, requests, processes, expected) in [(32, 300, 4, 4), (5, 7, 3, 3), (2, 300, 4, 2), (9, 1, 4, 1)] {
            let shares = plan(buyers, requests).share(processes);
            assert_eq!(shares.len(), expected);
            assert_eq!(shares.iter().map(|share| share.buyers).sum::<u64>(), buyers);
            assert_eq!(shares.iter().map(|share| share.requests).sum::<u64>(), requests);
            assert!(shares.iter().all(|share| share.buyers > 0 && share.requests > 0));
        }
    }

    #[test]
    fn a_plan_survives_serialization() {
        let plan = Plan {
            process: 3,
            work: Duration::from_millis(5),
            ..plan(1, 2)
        };
        assert_eq!(Plan::parse(&plan.to_string()), Some(plan));
    }
}
