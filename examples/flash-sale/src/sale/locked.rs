//! One buyer at a time, under a mutex of any kind.

use super::{Outcome, Purchase, SaleError, settle};
use lockkeeper::Mutex;

pub(super) async fn sell(purchase: Purchase, mutex: Mutex) -> Result<Outcome, SaleError> {
    let guard = mutex.lease(purchase.lease()).wait(purchase.wait()).lock().await?;
    purchase.place.served(guard.token().get());
    let shop = purchase.shop.clone();
    let work = guard.run(move |hold| async move { purchase.with_timeout(purchase.buy(hold.token().get())).await });
    settle(shop.run_to_completion(work).await?)
}
