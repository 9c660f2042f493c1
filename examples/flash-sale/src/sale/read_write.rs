//! Checks the stock under a read lock and buys under the write lock. Once sold out, buyers no longer wait.

use super::{Outcome, Purchase, SaleError, settle};
use lockkeeper::RwLock;

pub(super) async fn sell(purchase: Purchase, rwlock: RwLock) -> Result<Outcome, SaleError> {
    let rwlock = rwlock.lease(purchase.lease()).wait(purchase.wait());
    let reader = rwlock.read().await?;
    let left = purchase.with_timeout(purchase.read()).await?.left;
    reader.unlock().await?;
    if left == 0 {
        return Ok(Outcome::SoldOut);
    }
    let writer = rwlock
        .wait(purchase.wait().saturating_sub(purchase.asked.elapsed()))
        .write()
        .await?;
    purchase.place.served(writer.token().get());
    let shop = purchase.shop.clone();
    // The stock may have changed since the read lock was released, so `buy` reads it again.
    let work = writer.run(move |hold| async move { purchase.with_timeout(purchase.buy(hold.token().get())).await });
    settle(shop.run_to_completion(work).await?)
}
