//! Coupons. Each id has its own stock and lock, so requests for different ids do not wait for each other.

use super::{Outcome, SaleError, Shop, locked};

/// Coupons per id.
const COUPONS: u64 = 100;

impl Shop {
    /// Issues one coupon with this id, under `lock:coupon:N`.
    ///
    /// # Cancel safety
    /// As for [`sell`](Self::sell).
    pub(crate) async fn add_coupon(&self, coupon: u32, buyer: &str) -> Result<Outcome, SaleError> {
        let event = format!("coupon:{coupon}");
        let purchase = self.purchase(None, &event, buyer)?;
        if self.stock.read(&event).await?.is_none() {
            self.stock.put_if_new(&event, COUPONS).await?;
        }
        locked::sell(purchase, self.keeper.mutex(format!("lock:coupon:{coupon}"))).await
    }
}
