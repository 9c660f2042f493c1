//! Sells under a mutex, and has the database reject writes with a stale fencing token.
//!
//! Every lock strategy cancels its work when it learns that the lock is lost. That is too late for a write that is
//! already on its way, or if the lock was released by force or lost in a failover. Here the database decides.

use super::{Outcome, Purchase, SaleError, Strategy, lock};
use crate::stock::{Condition, Dialect};
use lockkeeper::{Mutex, Token};
use std::time::Duration;

/// How much longer than its work a transaction may be idle. A frozen holder blocks the next one that long.
const IDLE_MARGIN: Duration = Duration::from_secs(3);

pub(super) async fn sell(purchase: Purchase, mutex: Mutex) -> Result<Outcome, SaleError> {
    let mutex = mutex.lease(purchase.lease()).max_wait(purchase.wait());
    let sale = mutex.carry(|hold| async move {
        let token = hold.token();
        purchase.place.served(token.get());
        match purchase.shop.stock.dialect() {
            Dialect::Postgres => purchase.with_timeout(buy_in_transaction(&purchase, token)).await,
            Dialect::MySql | Dialect::Sqlite => purchase.with_timeout(buy_with_column(&purchase, token)).await,
        }
    });
    sale.await
}

/// The whole purchase is one transaction behind `lockkeeper.fence`, so its write needs no condition.
async fn buy_in_transaction(purchase: &Purchase, token: Token) -> Result<Outcome, SaleError> {
    let shop = &purchase.shop;
    let name = lock(Strategy::Fenced);
    let idle_timeout = shop.rules.think.saturating_add(IDLE_MARGIN);
    let mut transaction = shop.stock.begin_fenced(name, token.into(), idle_timeout).await?;

    let waited = purchase.asked.elapsed();
    let snapshot = transaction.read(&purchase.event).await?;
    if snapshot.left == 0 {
        return Ok(Outcome::SoldOut);
    }

    purchase.think().await;
    transaction
        .commit(purchase.sale(snapshot, Some(token)), snapshot)
        .await?;
    Ok(purchase.asked.receipt(snapshot.left - 1, Some(token), waited))
}

/// The stock's row has a column with the highest token, which the write compares and raises.
async fn buy_with_column(purchase: &Purchase, token: Token) -> Result<Outcome, SaleError> {
    let waited = purchase.asked.elapsed();
    let snapshot = purchase.read().await?;
    if snapshot.left == 0 {
        return Ok(Outcome::SoldOut);
    }

    purchase.think().await;
    if purchase.record(snapshot, Some(token), Condition::NotFencedOff).await? {
        return Ok(purchase.asked.receipt(snapshot.left - 1, Some(token), waited));
    }

    if purchase.shop.stock.highest_token(&purchase.event).await? > i64::from(token) {
        return Err(SaleError::FencedOff);
    }

    // No later holder has written, so the write failed because the stock was emptied in the meantime.
    Ok(Outcome::SoldOut)
}
