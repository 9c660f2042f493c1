//! Limits concurrent buyers across all processes, and sells with a conditional write.
//!
//! The condition prevents overselling. The semaphore only protects the database from overload.

use super::{Outcome, Purchase, SaleError};
use crate::stock::Condition;
use lockkeeper::Semaphore;

/// Buyers at the database at once.
const PERMITS: u32 = 8;

pub(super) async fn sell(purchase: Purchase, semaphore: Semaphore) -> Result<Outcome, SaleError> {
    let semaphore = semaphore
        .permits(PERMITS)
        .lease(purchase.lease())
        .max_wait(purchase.wait());
    let sale = semaphore.carry(|_| async move {
        purchase.place.served(0);
        purchase.with_timeout(buy(&purchase)).await
    });
    sale.await
}

async fn buy(purchase: &Purchase) -> Result<Outcome, SaleError> {
    let waited = purchase.asked.elapsed();
    let snapshot = purchase.read().await?;
    if snapshot.left == 0 {
        return Ok(Outcome::SoldOut);
    }

    purchase.think().await;
    if purchase.record(snapshot, None, Condition::SomeLeft).await? {
        return Ok(purchase.asked.receipt(snapshot.left - 1, None, waited));
    }
    Ok(Outcome::SoldOut)
}
