//! Lockkeeper's mutex with default options.
//!
//! The stock checks the fencing token, so the sale is correct even if a holder is paused beyond its lease.

use crate::backoff::Backoff;
use crate::buyer::{Buyer, MAX_WAIT};
use crate::error::SaleError;
use crate::stock::Stock;
use crate::tally::PurchaseOutcome;
use lockkeeper::{Error, Mutex};
use std::time::Instant;

/// A purchase gives up after it has acquired and lost the lock this many times.
const MAX_ACQUISITIONS: u32 = 100;

/// Lock, read, write, unlock.
pub(crate) async fn buy<S: Stock>(stock: &S, mutex: &Mutex, buyer: &mut Buyer) -> Result<PurchaseOutcome, SaleError> {
    let started = Instant::now();
    let mut backoff = Backoff::new();
    let mut acquisitions = 0;
    while acquisitions < MAX_ACQUISITIONS {
        let Some(left) = MAX_WAIT.checked_sub(started.elapsed()) else {
            break;
        };
        let guard = match mutex.clone().max_wait(left).lock().await {
            Ok(guard) => guard,
            Err(Error::TimedOut { .. }) => break,
            Err(error) => {
                backoff.wait_after(error.into()).await?;
                continue;
            }
        };

        acquisitions += 1;
        let work = with_token(stock, buyer, guard.token().get()).await;

        // The result can be ignored, because the stock has checked the fencing token. An unanswered release is retried
        // in the background.
        let _ = guard.unlock().await;
        if let Some(outcome) = work? {
            return Ok(outcome);
        }
    }
    Ok(PurchaseOutcome::GaveUp)
}

/// Buys under the lock. Returns `None` if the token was fenced off, in which case the sale is never recorded.
async fn with_token<S: Stock>(stock: &S, buyer: &mut Buyer, token: u64) -> Result<Option<PurchaseOutcome>, SaleError> {
    let Some(reading) = stock.read(buyer.name(), token, None).await? else {
        return Ok(None);
    };
    if buyer.recognises(reading) {
        return Ok(Some(PurchaseOutcome::Sold));
    }
    if reading.left == 0 {
        return Ok(Some(PurchaseOutcome::SoldOut));
    }

    buyer.work().await;
    let recorded = stock.record(&buyer.prepare_sale(reading, token), None).await?;
    buyer.confirm(recorded);
    Ok(recorded.then_some(PurchaseOutcome::Sold))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stock::EmbeddedStock;

    #[tokio::test]
    async fn a_holder_who_slept_past_the_lease_cannot_write() {
        let stock = EmbeddedStock::new(10);
        let (mut sleeper, mut other) = (Buyer::new(0, 0), Buyer::new(0, 1));
        let seen = stock.read(sleeper.name(), 5, None).await;
        let seen = seen.expect("no server").expect("the first token");

        let sold = with_token(&stock, &mut other, 6).await.expect("no server");
        assert_eq!(sold, Some(PurchaseOutcome::Sold));

        let late = stock.record(&sleeper.prepare_sale(seen, 5), None).await;
        assert_eq!(late, Ok(false));

        sleeper.confirm(false);
        assert_eq!(with_token(&stock, &mut sleeper, 5).await, Ok(None));
        assert_eq!(
            with_token(&stock, &mut sleeper, 7).await,
            Ok(Some(PurchaseOutcome::Sold))
        );
        assert_eq!(stock.left(), 8);
    }

    #[tokio::test]
    async fn the_next_holders_reading_bars_a_late_write() {
        let stock = EmbeddedStock::new(10);
        let (mut slow, next) = (Buyer::new(0, 0), Buyer::new(0, 1));
        let seen = stock.read(slow.name(), 5, None).await;
        let seen = seen.expect("no server").expect("the first token");
        let _ = stock.read(next.name(), 6, None).await;
        assert_eq!(stock.record(&slow.prepare_sale(seen, 5), None).await, Ok(false));
    }

    #[tokio::test]
    async fn a_sale_sent_twice_is_one_sale() {
        let stock = EmbeddedStock::new(10);
        let mut buyer = Buyer::new(0, 0);
        let seen = stock.read(buyer.name(), 5, None).await;
        let sale = buyer.prepare_sale(seen.expect("no server").expect("the first"), 5);
        assert_eq!(stock.record(&sale, None).await, Ok(true));
        assert_eq!(stock.record(&sale, None).await, Ok(true));
        assert_eq!(stock.left(), 9);
    }
}
