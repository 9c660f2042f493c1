//! Makes a purchase in one transaction on PostgreSQL.
//!
//! The SQL function `lockkeeper.fence` checks the buyer's fencing token, and fails the transaction if it is stale.

use super::row::{read, record};
use super::{Condition, Dialect, Sale, Snapshot, Stock, StockError};
use sqlx::{Any, Transaction};
use std::time::Duration;

/// A transaction that overlaps no other one of the same lock. Dropping it rolls it back.
///
/// If its holder is too late, a call fails with an error that [`is_fenced_off`](StockError::is_fenced_off).
#[derive(Debug)]
pub struct FencedTransaction(Transaction<'static, Any>);

impl Stock {
    /// Begins a transaction for the holder of a lock, and waits for that of an earlier holder to end.
    ///
    /// The server ends the transaction if it is idle for `idle_timeout`, so a frozen holder cannot block the next one.
    ///
    /// # Errors
    /// If a later holder has committed, or the database fails or is not PostgreSQL.
    pub async fn begin_fenced(
        &self,
        lock: &str,
        token: i64,
        idle_timeout: Duration,
    ) -> Result<FencedTransaction, StockError> {
        let mut transaction = self.0.writing.begin().await?;
        sqlx::query("select lockkeeper.fence($1, $2, $3)")
            .bind(lock.to_owned())
            .bind(token)
            .bind(i32::try_from(idle_timeout.as_millis()).unwrap_or(i32::MAX))
            .execute(&mut *transaction)
            .await?;
        Ok(FencedTransaction(transaction))
    }
}

impl FencedTransaction {
    /// Reads the stock.
    ///
    /// # Errors
    /// If the database fails, or [`StockError::NotForSale`] for an unknown event.
    pub async fn read(&mut self, event: &str) -> Result<Snapshot, StockError> {
        let snapshot = read(Dialect::Postgres, &mut self.0, event).await?;
        snapshot.ok_or_else(|| StockError::NotForSale(event.to_owned()))
    }

    /// Writes the sale and the stock that was `seen` minus one, and commits.
    ///
    /// # Errors
    /// As for [`Stock::record`].
    pub async fn commit(self, sale: Sale<'_>, seen: Snapshot) -> Result<(), StockError> {
        record(Dialect::Postgres, self.0, sale, Condition::Overwrite(seen)).await?;
        Ok(())
    }
}
