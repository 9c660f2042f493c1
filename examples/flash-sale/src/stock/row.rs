//! Reads and writes the stock's row on a given connection.

use super::{Condition, Dialect, Sale, Snapshot, StockError, loaded, stored};
use sqlx::{Any, AnyConnection, Row, Transaction};

enum Bind {
    Event,
    Number(i64),
}

pub(super) async fn read(
    dialect: Dialect,
    connection: &mut AnyConnection,
    event: &str,
) -> Result<Option<Snapshot>, StockError> {
    let statement = dialect.adapt("select remaining, version, resets from ticket_stock where event = $1");
    let row = sqlx::query(statement)
        .bind(event.to_owned())
        .fetch_optional(connection)
        .await?;
    let Some(row) = row else { return Ok(None) };
    Ok(Some(Snapshot {
        left: loaded(row.try_get(0)?),
        version: row.try_get(1)?,
        resets: row.try_get(2)?,
    }))
}

/// Checks that the sale belongs to the current stock, which stays so until the transaction ends.
///
/// A stock without a strategy gets that of the sale.
async fn claim(dialect: Dialect, writing: &mut AnyConnection, sale: Sale<'_>) -> Result<(), StockError> {
    let statement = "update ticket_stock set strategy = $1 where event = $2 and resets = $3 and strategy in ('', $4)";
    let claimed = sqlx::query(dialect.adapt(statement))
        .bind(sale.strategy.to_owned())
        .bind(sale.event.to_owned())
        .bind(sale.resets)
        .bind(sale.strategy.to_owned())
        .execute(&mut *writing)
        .await?;
    if claimed.rows_affected() > 0 {
        return Ok(());
    }

    let statement = dialect.adapt("select strategy from ticket_stock where event = $1 and resets = $2");
    let query = sqlx::query_scalar(statement)
        .bind(sale.event.to_owned())
        .bind(sale.resets);
    let strategy = query.fetch_optional(writing).await?;
    Err(strategy.map_or(StockError::Reset, StockError::OtherStrategy))
}

/// Writes a sale and commits if the condition holds. Returns whether it did.
pub(super) async fn record(
    dialect: Dialect,
    mut writing: Transaction<'static, Any>,
    sale: Sale<'_>,
    condition: Condition,
) -> Result<bool, StockError> {
    claim(dialect, &mut writing, sale).await?;

    let (statement, numbers) = match condition {
        Condition::Overwrite(seen) => (
            "update ticket_stock set remaining = $1, version = version + 1 where event = $2",
            vec![Bind::Number(stored(seen.left.saturating_sub(1))), Bind::Event],
        ),
        Condition::Unchanged(seen) => (
            "update ticket_stock set remaining = remaining - 1, version = version + 1 \
                 where event = $1 and version = $2 and remaining > 0",
            vec![Bind::Event, Bind::Number(seen.version)],
        ),
        Condition::SomeLeft => (
            "update ticket_stock set remaining = remaining - 1, version = version + 1 \
                 where event = $1 and remaining > 0",
            vec![Bind::Event],
        ),
        Condition::NotFencedOff => (
            "update ticket_stock set remaining = remaining - 1, version = version + 1, fence = $1 \
                 where event = $2 and remaining > 0 and fence <= $3",
            vec![Bind::Number(sale.token), Bind::Event, Bind::Number(sale.token)],
        ),
    };

    let statement = dialect.adapt(statement);
    let mut query = sqlx::query(statement);
    for bind in numbers {
        query = match bind {
            Bind::Number(number) => query.bind(number),
            Bind::Event => query.bind(sale.event.to_owned()),
        };
    }

    if query.execute(&mut *writing).await?.rows_affected() == 0 {
        writing.rollback().await?;
        return Ok(false);
    }

    sqlx::query(dialect.adapt("insert into ticket_sale (event, buyer, token) values ($1, $2, $3)"))
        .bind(sale.event.to_owned())
        .bind(sale.buyer.to_owned())
        .bind(sale.token)
        .execute(&mut *writing)
        .await?;
    writing.commit().await?;
    Ok(true)
}
