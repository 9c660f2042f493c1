//! Limits concurrent buyers across all processes, and sells with a conditional write.
//!
//! The condition prevents overselling. The semaphore only protects the database from overload.

use super::{Outcome, Purchase, SaleError, settle};
use crate::sale::Strategy;
use crate::stock::Condition;
use lockkeeper::{Keeper, Semaphore};

/// Buyers at the database at once.
pub(super) const PERMITS: u32 = 8;

/// Sets the number of permits if it is not set yet.
pub(super) async fn make_ready(keeper: &Keeper) -> Result<(), SaleError> {
    if let Some(name) = Strategy::Semaphore.lock_name() {
        keeper.semaphore(name).try_set_permits(PERMITS).await?;
    }
    Ok(())
}

pub(super) async fn sell(purchase: Purchase, semaphore: Semaphore) -> Result<Outcome, SaleError> {
    let permit = semaphore
        .lease(purchase.lease())
        .wait(purchase.wait())
        .acquire()
        .await?;
    purchase.place.served(0);
    let shop = purchase.shop.clone();
    let work = permit.run(move |_| async move { purchase.with_timeout(buy(&purchase)).await });
    settle(shop.run_to_completion(work).await?)
}

async fn buy(purchase: &Purchase) -> Result<Outcome, SaleError> {
    let waited = purchase.asked.elapsed();
    let snapshot = purchase.read().await?;
    if snapshot.left == 0 {
        return Ok(Outcome::SoldOut);
    }
    purchase.think().await;
    if purchase.record(0, Condition::SomeLeft).await? {
        return Ok(purchase.asked.receipt(snapshot.left - 1, 0, waited));
    }
    Ok(Outcome::SoldOut)
}
