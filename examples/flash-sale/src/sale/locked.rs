//! Sells to one buyer at a time, under a mutex of any kind.

use super::{Outcome, Purchase, SaleError};
use lockkeeper::Mutex;

pub(super) async fn sell(purchase: Purchase, mutex: Mutex) -> Result<Outcome, SaleError> {
    let mutex = mutex.lease(purchase.lease()).max_wait(purchase.wait());
    mutex.carry(|hold| purchase.buy_exclusively(hold.token())).await
}
