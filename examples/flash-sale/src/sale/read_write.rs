//! Checks the stock under a read lock and buys under the write lock. Once sold out, buyers no longer wait.

use super::{Outcome, Purchase, SaleError};
use lockkeeper::RwLock;

pub(super) async fn sell(purchase: Purchase, rwlock: RwLock) -> Result<Outcome, SaleError> {
    let rwlock = rwlock.lease(purchase.lease()).max_wait(purchase.wait());

    // A read is safe to cancel, so it needs no task.
    let read = rwlock.run_read(|_| purchase.with_timeout(purchase.read())).await?;
    if read.left == 0 {
        return Ok(Outcome::SoldOut);
    }

    let rwlock = rwlock.max_wait(purchase.wait().saturating_sub(purchase.asked.elapsed()));
    // The stock may have changed since the read lock was released, so the purchase reads it again.
    rwlock.carry_write(|hold| purchase.buy_exclusively(hold.token())).await
}
