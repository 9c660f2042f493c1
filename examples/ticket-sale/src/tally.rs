//! Counts the outcomes of purchases and builds the report.

use crate::arguments::Strategy;
use crate::report::SaleReport;
use hdrhistogram::Histogram;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

/// The histogram's upper bound, one hour. Longer waits are clamped to it.
const MAX_WAIT_US: u64 = 3_600_000_000;

/// A histogram of waits in microseconds, with three significant digits.
#[derive(Clone, Debug)]
struct Waits(Histogram<u64>);

impl Default for Waits {
    fn default() -> Self {
        // The bounds are constants that the histogram accepts.
        Self(Histogram::new_with_bounds(1, MAX_WAIT_US, 3).expect("constant bounds"))
    }
}

/// How a purchase ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PurchaseOutcome {
    /// The buyer got a ticket.
    Sold,
    /// No tickets were left.
    SoldOut,
    /// The buyer reached the strategy's timeout, or its limit on attempts.
    GaveUp,
}

/// The combined results of several purchases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// Sales that were confirmed to a buyer.
    pub(crate) sold: u64,
    /// Requests that gave up.
    pub(crate) gave_up: u64,
    /// Requests to the server, or steps of the embedded engine and its stock.
    pub(crate) round_trips: u64,
    waits: Waits,
}

impl Display for Tally {
    /// Writes the three counters, and then each wait with its count.
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {} {}", self.sold, self.gave_up, self.round_trips)?;
        for step in self.waits.0.iter_recorded() {
            write!(formatter, " {} {}", step.value_iterated_to(), step.count_at_value())?;
        }
        Ok(())
    }
}

impl Tally {
    /// Reads what `Display` wrote in a worker.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut numbers = line.split(' ').map(|word| word.parse().ok());
        let mut tally = Self {
            sold: numbers.next()??,
            gave_up: numbers.next()??,
            round_trips: numbers.next()??,
            waits: Waits::default(),
        };

        while let Some(wait) = numbers.next() {
            tally.waits.0.saturating_record_n(wait?, numbers.next()??);
        }
        Some(tally)
    }

    /// Counts one purchase and its wait.
    pub(crate) fn count(&mut self, outcome: PurchaseOutcome, waited: Duration) {
        match outcome {
            PurchaseOutcome::Sold => self.sold += 1,
            PurchaseOutcome::GaveUp => self.gave_up += 1,
            PurchaseOutcome::SoldOut => {}
        }
        let waited = u64::try_from(waited.as_micros()).unwrap_or(u64::MAX);
        self.waits.0.saturating_record(waited);
    }

    /// Adds another tally to this one.
    pub(crate) fn add(&mut self, other: &Self) {
        self.sold += other.sold;
        self.gave_up += other.gave_up;
        self.round_trips += other.round_trips;
        // This cannot panic, because both histograms have the same bounds.
        self.waits.0 += &other.waits.0;
    }

    /// Builds the report from this tally and the number of tickets `left` in the stock.
    #[allow(clippy::cast_precision_loss)] // Counts of a sale are far below 2^53.
    pub(crate) fn report(
        &self,
        strategy: Strategy,
        stock: u64,
        requests: u64,
        left: u64,
        time: Duration,
    ) -> SaleReport {
        let seconds = time.as_secs_f64();
        SaleReport {
            strategy: strategy.name().to_owned(),
            stock,
            requests,
            sold: self.sold,
            oversold: self.sold.saturating_sub(stock),
            lost_updates: self.sold.saturating_sub(stock.saturating_sub(left)),
            seconds,
            requests_per_second: requests as f64 / seconds.max(1e-9),
            wait_p50_us: self.waits.0.value_at_quantile(0.5),
            wait_p99_us: self.waits.0.value_at_quantile(0.99),
            wait_max_us: self.waits.0.max(),
            round_trips_per_sale: self.round_trips as f64 / self.sold.max(1) as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(sold: u64) -> Tally {
        let mut tally = Tally::default();
        for number in 1..=sold {
            tally.count(PurchaseOutcome::Sold, Duration::from_micros(number * 10));
        }
        tally.count(PurchaseOutcome::SoldOut, Duration::ZERO);
        tally.round_trips = 2 * sold;
        tally
    }

    #[test]
    fn oversold_tickets_and_lost_updates_are_counted() {
        let report = |sold, left| {
            let report = tally(sold).report(Strategy::None, 100, 300, left, Duration::from_secs(2));
            (report.sold, report.oversold, report.lost_updates)
        };
        assert_eq!(report(100, 0), (100, 0, 0));
        assert_eq!(report(130, 0), (130, 30, 30));
        assert_eq!(report(130, 90), (130, 30, 120));
        assert_eq!(report(50, 50), (50, 0, 0));
        assert_eq!(report(50, 70), (50, 0, 20));
    }

    #[test]
    fn deserialized_tallies_add_up() {
        let travelled = Tally::parse(&tally(40).to_string()).expect("a tally");
        let mut whole = tally(60);
        whole.add(&travelled);
        let report = whole.report(Strategy::Mutex, 100, 102, 0, Duration::from_secs(1));
        assert_eq!((report.sold, report.round_trips_per_sale), (100, 2.0));
        assert_eq!((report.wait_p99_us, report.wait_max_us), (590, 600));
        assert!((240..=260).contains(&report.wait_p50_us), "{}", report.wait_p50_us);
    }
}
