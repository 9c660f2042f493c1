//! One buyer's state. It numbers its sales, so that it can recognize a sale whose reply was lost.

use crate::stock::{Sale, StockReading};
use std::time::Duration;

/// The longest pause before a purchase.
const MAX_THINKING_TIME: Duration = Duration::from_millis(2);
/// How long a buyer waits for the lock before it gives up a purchase.
pub(crate) const MAX_WAIT: Duration = Duration::from_mins(5);

/// Pauses before a purchase, outside any lock. Otherwise the last buyer would always be first again.
pub(crate) async fn think() {
    tokio::time::sleep(MAX_THINKING_TIME.mul_f64(fastrand::f64())).await;
}

/// One buyer.
#[derive(Debug)]
pub(crate) struct Buyer {
    name: String,
    work: Duration,
    attempts: u64,
    recorded: u64,
    outcome_unknown: bool,
}

impl Buyer {
    /// Creates a buyer whose name is unique across all processes.
    pub(crate) fn new(process: u64, number: u64) -> Self {
        Self {
            name: format!("buyer:{process}:{number}"),
            work: Duration::ZERO,
            attempts: 0,
            recorded: 0,
            outcome_unknown: false,
        }
    }

    pub(crate) fn with_work(self, work: Duration) -> Self {
        Self { work, ..self }
    }

    /// Spends the time of `--work` between the read and the write.
    pub(crate) async fn work(&self) {
        if !self.work.is_zero() {
            tokio::time::sleep(self.work).await;
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// A lock value that is unique to this buyer and attempt.
    pub(crate) fn fresh_value(&mut self) -> String {
        self.attempts += 1;
        format!("{}:{}", self.name, self.attempts)
    }

    /// Prepares the write that sells one ticket. Its outcome is unknown until the stock replies.
    pub(crate) fn prepare_sale(&mut self, reading: StockReading, token: u64) -> Sale<'_> {
        self.attempts += 1;
        self.outcome_unknown = true;
        Sale {
            buyer: &self.name,
            number: self.attempts,
            previous: self.recorded,
            left: reading.left.saturating_sub(1),
            token,
        }
    }

    /// Notes whether the stock recorded the last sale.
    pub(crate) fn confirm(&mut self, recorded: bool) {
        self.outcome_unknown = false;
        if recorded {
            self.recorded = self.attempts;
        }
    }

    /// Whether the reading shows that a sale whose reply was lost has been recorded.
    pub(crate) fn recognises(&mut self, reading: StockReading) -> bool {
        let after_all = reading.last != self.recorded;
        self.recorded = reading.last;
        if after_all {
            self.outcome_unknown = false;
        }
        after_all
    }

    /// Whether the outcome of the last sale is still unknown.
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        self.outcome_unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_try_without_an_answer_is_recognised_once_and_only_if_it_was_recorded() {
        let mut buyer = Buyer::new(1, 2);
        let start = StockReading { left: 9, last: 0 };
        assert!(!buyer.recognises(start));

        let sale = buyer.prepare_sale(start, 0);
        let (first, left) = (sale.number, sale.left);
        assert_eq!((left, sale.previous), (8, 0));
        assert!(buyer.is_outcome_unknown());
        assert!(!buyer.recognises(start), "it was not recorded");
        assert!(buyer.is_outcome_unknown(), "a delayed request may still arrive");

        let second = buyer.prepare_sale(start, 0).number;
        assert!(second > first);

        let seen = StockReading { left: 8, last: second };
        assert!(buyer.recognises(seen) && !buyer.is_outcome_unknown());
        assert!(!buyer.recognises(seen), "one ticket, not two");
        assert_eq!(buyer.prepare_sale(seen, 0).previous, second);
    }
}
