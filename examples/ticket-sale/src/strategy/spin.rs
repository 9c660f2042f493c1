//! A typical hand-written lock: `SET NX PX` with a unique value, retried after up to 20 ms, and released by
//! compare-and-delete. It has no fencing token and does not wake waiters.
//!
//! Without a server, the lock lives in memory next to the stock, and each buyer polls it at the same rate. The
//! library's mutex in polling mode would not be comparable, because the callers of one process share a wait queue.

use crate::backoff::Backoff;
use crate::buyer::{Buyer, MAX_WAIT};
use crate::error::SaleError;
use crate::stock::Stock;
use crate::tally::PurchaseOutcome;
use std::time::{Duration, Instant};

/// Each pause is a random part of this, so that the buyers do not all poll at once and leave the lock idle.
const MAX_PAUSE: Duration = Duration::from_millis(20);
const KEY_TTL: Duration = Duration::from_secs(10);
/// The holder stops relying on the lock this long before it expires.
const MARGIN: Duration = Duration::from_millis(500);
/// A purchase gives up after it has acquired and lost the lock this many times.
const MAX_ACQUISITIONS: u32 = 10;

/// Lock, read, write, unlock.
pub(crate) async fn buy<S: Stock>(stock: &S, buyer: &mut Buyer) -> Result<PurchaseOutcome, SaleError> {
    let started = Instant::now();
    let mut backoff = Backoff::new();

    for _ in 0..MAX_ACQUISITIONS {
        let value = buyer.fresh_value();
        let Some(until) = lock(stock, &value, started + MAX_WAIT).await? else {
            break;
        };

        let work = under_lock(stock, buyer, until).await;
        let freed = stock.unlock(&value, Some(until)).await;
        match work {
            Ok(Some(outcome)) => {
                // If the server is unreachable for the release, the lock expires. The purchase is still valid.
                return match freed {
                    Err(error) if !error.is_transient() => Err(error),
                    _ => Ok(outcome),
                };
            }
            Ok(None) => {}
            Err(error) => backoff.wait_after(error).await?,
        }
    }

    if buyer.is_outcome_unknown() {
        let text = "the outcome of a sale is not known".to_owned();
        return Err(SaleError::Unreachable(text));
    }
    Ok(PurchaseOutcome::GaveUp)
}

/// Acquires the lock and returns its deadline, or `None` if it stayed busy until `give_up_at`.
async fn lock<S: Stock>(stock: &S, value: &str, give_up_at: Instant) -> Result<Option<Instant>, SaleError> {
    while Instant::now() < give_up_at {
        let sent = Instant::now();
        // A grant is useless if its reply arrives after the deadline, as it may after an outage.
        let until = sent + KEY_TTL - MARGIN;
        if stock.try_lock(value, KEY_TTL).await? && Instant::now() < until {
            return Ok(Some(until));
        }
        tokio::time::sleep(MAX_PAUSE.mul_f64(fastrand::f64())).await;
    }
    Ok(None)
}

/// `None` if the sale was not recorded and has to be tried again.
async fn under_lock<S: Stock>(
    stock: &S,
    buyer: &mut Buyer,
    until: Instant,
) -> Result<Option<PurchaseOutcome>, SaleError> {
    let Some(reading) = stock.read(buyer.name(), 0, Some(until)).await? else {
        return Ok(None);
    };
    if buyer.recognises(reading) {
        return Ok(Some(PurchaseOutcome::Sold));
    }
    if reading.left == 0 {
        return Ok(Some(PurchaseOutcome::SoldOut));
    }

    buyer.work().await;
    let recorded = stock.record(&buyer.prepare_sale(reading, 0), Some(until)).await?;
    buyer.confirm(recorded);
    Ok(recorded.then_some(PurchaseOutcome::Sold))
}
