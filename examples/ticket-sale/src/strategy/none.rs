//! No synchronization: concurrent buyers overwrite each other's updates.

use crate::buyer::Buyer;
use crate::error::SaleError;
use crate::stock::Stock;
use crate::tally::PurchaseOutcome;

/// Read, decrement, write back.
pub(crate) async fn buy<S: Stock>(stock: &S, buyer: &mut Buyer) -> Result<PurchaseOutcome, SaleError> {
    let reading = stock.read(buyer.name(), 0, None).await?;
    let left = reading.map_or(0, |reading| reading.left);
    let outcome = if left == 0 {
        PurchaseOutcome::SoldOut
    } else {
        buyer.work().await;
        stock.overwrite(left - 1).await?;
        PurchaseOutcome::Sold
    };
    Ok(outcome)
}
