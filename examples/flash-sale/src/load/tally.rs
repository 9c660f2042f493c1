//! Counts responses as they arrive.

use super::figures::{Figures, Waits};
use crate::sale::Strategy;
use crate::stock::Books;
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The histogram's upper bound, two minutes. Longer waits are recorded as this value.
const MAX_WAIT_US: u64 = 120_000_000;

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// 200.
    Bought,
    /// Any other status. The text is the cause.
    Failed(String),
    /// No response. The text is the cause.
    Unanswered(String),
    /// 409, without `Retry-After`.
    SoldOut,
    /// 429.
    TurnedAway,
}

/// Counts responses and records their times.
#[derive(Debug)]
pub struct Tally {
    begun: Instant,
    counts: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    bought: u64,
    failures: BTreeMap<String, u64>,
    sold_out: u64,
    turned_away: u64,
    last: Duration,
    waits: Histogram<u64>,
}

impl Tally {
    /// Begins to count.
    ///
    /// # Panics
    /// Never: the bounds of the histogram are valid.
    #[must_use]
    pub fn begin() -> Self {
        let waits = Histogram::new_with_bounds(1, MAX_WAIT_US, 3).expect("1 to two minutes is a range");
        Self {
            begun: Instant::now(),
            counts: Mutex::new(Counts {
                bought: 0,
                failures: BTreeMap::new(),
                sold_out: 0,
                turned_away: 0,
                last: Duration::ZERO,
                waits,
            }),
        }
    }

    /// Records a finished request and its duration.
    pub fn count(&self, ending: Ending, waited: Duration) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        match ending {
            Ending::Bought => counts.bought += 1,
            Ending::Failed(cause) => *counts.failures.entry(cause).or_default() += 1,
            Ending::SoldOut => counts.sold_out += 1,
            Ending::TurnedAway => counts.turned_away += 1,
            // It has no response time, and must not raise the throughput.
            Ending::Unanswered(cause) => {
                *counts.failures.entry(format!("No response: {cause}")).or_default() += 1;
                return;
            }
        }

        counts.last = self.begun.elapsed();
        let waited = u64::try_from(waited.as_micros()).unwrap_or(MAX_WAIT_US);
        counts.waits.saturating_record(waited.clamp(1, MAX_WAIT_US));
    }

    /// Whether a request has failed. Its sale may still be recorded.
    #[must_use]
    pub fn has_failures(&self) -> bool {
        let counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        !counts.failures.is_empty()
    }

    /// Combines the counts so far with the totals from the database.
    #[must_use]
    pub fn figures(&self, strategy: Strategy, requests: u64, books: Books) -> Figures {
        let counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let failed = counts.failures.values().sum::<u64>();
        let responses = counts.waits.len();
        let seconds = counts.last.as_secs_f64();
        #[allow(clippy::cast_precision_loss, reason = "far below 2^52")]
        let per_second = if seconds > 0.0 { responses as f64 / seconds } else { 0.0 };

        Figures {
            strategy,
            requests,
            answered: counts.bought + counts.sold_out + counts.turned_away + failed,
            bought: counts.bought,
            sold_out: counts.sold_out,
            turned_away: counts.turned_away,
            failed,
            failures: counts.failures.clone(),
            books,
            seconds,
            per_second,
            wait: Waits {
                p50: counts.waits.value_at_quantile(0.5),
                p90: counts.waits.value_at_quantile(0.9),
                p99: counts.waits.value_at_quantile(0.99),
                max: counts.waits.max(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_report_counts_and_percentiles() {
        let tally = Tally::begin();
        for wait in 1..=100 {
            let ending = if wait <= 60 { Ending::Bought } else { Ending::SoldOut };
            tally.count(ending, Duration::from_millis(wait));
        }
        tally.count(Ending::Failed("Internal error".to_owned()), Duration::from_hours(1));

        let figures = tally.figures(Strategy::Mutex, 101, Books::new(60, 0, 60));
        assert_eq!(
            (figures.answered, figures.bought, figures.sold_out, figures.failed),
            (101, 60, 40, 1)
        );
        assert!((50_000..52_000).contains(&figures.wait.p50), "{:?}", figures.wait);
        assert!(figures.wait.max >= MAX_WAIT_US && !figures.broke_a_promise());
    }

    #[test]
    fn a_request_without_a_response_has_no_time_and_adds_no_throughput() {
        let tally = Tally::begin();
        tally.count(Ending::Unanswered("refused".to_owned()), Duration::from_micros(13));

        let figures = tally.figures(Strategy::Mutex, 1, Books::new(1, 1, 0));
        assert_eq!((figures.answered, figures.failed), (1, 1));
        assert_eq!((figures.per_second, figures.wait), (0.0, Waits::default()));
    }
}
