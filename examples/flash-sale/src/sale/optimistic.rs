//! Sells without a lock. The write checks the row's version, and the purchase is retried on a conflict.

use super::{Outcome, Purchase, SaleError};
use crate::stock::Condition;
use std::time::Duration;

const MAX_BACKOFF: Duration = Duration::from_millis(20);

pub(super) async fn sell(purchase: Purchase) -> Result<Outcome, SaleError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let waited = purchase.asked.elapsed();
        let snapshot = purchase.read().await?;
        if snapshot.left == 0 {
            return Ok(Outcome::SoldOut);
        }

        purchase.think().await;
        if purchase.record(snapshot, None, Condition::Unchanged(snapshot)).await? {
            return Ok(purchase.asked.receipt(snapshot.left - 1, None, waited));
        }
        if purchase.asked.elapsed() >= purchase.wait() {
            return Err(SaleError::Contended { attempts });
        }

        // A random pause keeps the same buyers from colliding again.
        let longest = MAX_BACKOFF.min(Duration::from_millis(1) * attempts);
        tokio::time::sleep(longest.mul_f64(fastrand::f64())).await;
    }
}
