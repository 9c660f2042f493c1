//! PostgreSQL rejects the transaction of a holder that has lost its lock, without a column in your tables.
//!
//! Run `DATABASE_URL=postgres://localhost/test cargo run -p integrations --bin fencing_postgres`. The locks are in the
//! same database, unless `LOCKKEEPER_URL` is set.

use lockkeeper::postgres::{DEFAULT_SCHEMA, FENCE, is_stale, schema};
use lockkeeper::{Keeper, Token};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, Executor, PgPool};

/// `carry` returns the errors of both the lock and the work, so it needs a type for both. `anyhow::Error` works too.
type Error = Box<dyn std::error::Error + Send + Sync>;

const LOCK: &str = "lock:stock:1";

#[derive(Debug, PartialEq)]
enum Sale {
    Sold,
    SoldOut,
    /// A newer holder has written, so this one must stop. Tickets may be left.
    Superseded,
}

async fn sell(database: PgPool, token: Token) -> Result<Sale, Error> {
    let mut transaction = database.begin().await?;

    // The fence comes before any read. Until the commit, no other holder's transaction gets past it.
    let fence = sqlx::query(FENCE).bind(LOCK).bind(i64::from(token));
    match transaction.execute(fence).await {
        Err(sqlx::Error::Database(error)) if error.code().is_some_and(|code| is_stale(&code)) => {
            return Ok(Sale::Superseded);
        }
        outcome => outcome?,
    };

    let read = sqlx::query_scalar("SELECT remaining FROM stock");
    let left: i64 = read.fetch_one(&mut *transaction).await?;
    if left == 0 {
        return Ok(Sale::SoldOut);
    }

    let update = sqlx::query("UPDATE stock SET remaining = $1").bind(left - 1);
    transaction.execute(update).await?;
    transaction.commit().await?;
    Ok(Sale::Sold)
}

async fn run(database_url: &str, lock_url: &str) -> Result<(), Error> {
    // One connection, because the table is temporary.
    let database = PgPoolOptions::new().max_connections(1).connect(database_url).await?;
    let table = "CREATE TEMPORARY TABLE stock AS SELECT 2::bigint AS remaining";
    database.execute(table).await?;

    // This creates the function `fence`. A keeper on this database would do so by itself.
    database.execute(AssertSqlSafe(schema(DEFAULT_SCHEMA)?)).await?;

    let keeper = Keeper::connect(lock_url).await?;
    let mutex = keeper.mutex(LOCK);
    let buy = || mutex.carry(|hold| sell(database.clone(), hold.token()));

    // The first holder is paused before it writes. Dropping its guard stands in for the expiry of its lease.
    let paused = mutex.lock().await?;
    let stale_token = paused.token();
    drop(paused);

    assert_eq!(buy().await?, Sale::Sold);

    // The first holder resumes. Its transaction is rejected, although a ticket is left.
    assert_eq!(sell(database.clone(), stale_token).await?, Sale::Superseded);
    assert_eq!(buy().await?, Sale::Sold);
    assert_eq!(buy().await?, Sale::SoldOut);

    println!("sold 2 of 2 tickets, and rejected the token {stale_token}");
    keeper.close().await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let database_url = std::env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL to a postgres:// URL")?;
    let lock_url = std::env::var("LOCKKEEPER_URL").unwrap_or_else(|_| database_url.clone());
    run(&database_url, &lock_url).await
}
