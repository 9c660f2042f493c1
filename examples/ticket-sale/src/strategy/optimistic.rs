//! Optimistic concurrency: there is no lock, and a write fails if the stock changed after the read.

use crate::backoff::Backoff;
use crate::buyer::Buyer;
use crate::error::SaleError;
use crate::stock::Stock;
use crate::tally::PurchaseOutcome;
use std::time::Duration;

const MAX_ATTEMPTS: u32 = 100;
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(64);

/// WATCH, read, MULTI, write, EXEC. After a conflict, retries with exponential backoff.
pub(crate) async fn buy<S: Stock>(stock: &S, buyer: &mut Buyer) -> Result<PurchaseOutcome, SaleError> {
    let mut backoff = Backoff::new();
    let mut pause = FIRST_PAUSE;
    let mut attempts = 0;

    loop {
        let (reading, watch) = match stock.watch(buyer.name()).await {
            Ok(seen) => seen,
            Err(error) => {
                backoff.wait_after(error).await?;
                continue;
            }
        };

        if buyer.recognises(reading) {
            return Ok(PurchaseOutcome::Sold);
        }

        // An unanswered attempt read a positive number. The stock has changed since, so that attempt can no longer
        // commit.
        if reading.left == 0 {
            return Ok(PurchaseOutcome::SoldOut);
        }
        if attempts >= MAX_ATTEMPTS && !buyer.is_outcome_unknown() {
            return Ok(PurchaseOutcome::GaveUp);
        }

        buyer.work().await;
        match stock.commit(watch, &buyer.prepare_sale(reading, 0)).await {
            Ok(written) => {
                buyer.confirm(written);
                if written {
                    return Ok(PurchaseOutcome::Sold);
                }
            }
            Err(error) => backoff.wait_after(error).await?,
        }
        attempts += 1;

        // Full jitter, because equal pauses would make the same buyers collide again.
        tokio::time::sleep(pause.mul_f64(fastrand::f64())).await;
        pause = (pause * 2).min(MAX_PAUSE);
    }
}
