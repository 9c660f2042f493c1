//! Sells under a mutex, and has the database reject writes with a stale fencing token.
//!
//! The other lock strategies cancel their work when the lock is lost, which a paused process cannot do in time. Here
//! the work continues and the database decides, which is safe even after a pause.

use super::{Outcome, Purchase, SaleError};
use crate::stock::Condition;
use lockkeeper::Mutex;

pub(super) async fn sell(purchase: Purchase, mutex: Mutex) -> Result<Outcome, SaleError> {
    let guard = mutex.lease(purchase.lease()).wait(purchase.wait()).lock().await?;
    let token = guard.token().get();
    purchase.place.served(token);
    let shop = purchase.shop.clone();
    let work = async move {
        let outcome = purchase.with_timeout(buy(&purchase, token)).await;
        if let Err(error) = guard.unlock().await {
            tracing::debug!(%error, "failed to release the lock");
        }
        outcome
    };
    shop.run_to_completion(work).await?
}

async fn buy(purchase: &Purchase, token: u64) -> Result<Outcome, SaleError> {
    let waited = purchase.asked.elapsed();
    let snapshot = purchase.read().await?;
    if snapshot.left == 0 {
        return Ok(Outcome::SoldOut);
    }
    purchase.think().await;
    if purchase.record(token, Condition::NotFencedOff).await? {
        return Ok(purchase.asked.receipt(snapshot.left - 1, token, waited));
    }
    if purchase.read().await?.fence > token {
        return Err(SaleError::FencedOff);
    }
    // No later holder has written, so the write failed because the stock was emptied in the meantime.
    Ok(Outcome::SoldOut)
}
