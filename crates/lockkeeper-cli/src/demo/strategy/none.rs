//! No synchronization: concurrent buyers overwrite each other's updates.

use crate::demo::buyer::Buyer;
use crate::demo::error::DemoError;
use crate::demo::stock::Stock;
use crate::demo::tally::PurchaseOutcome;

/// Read, decrement, write back.
pub(in crate::demo) async fn buy<S: Stock>(stock: &S, buyer: &mut Buyer) -> Result<PurchaseOutcome, DemoError> {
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
