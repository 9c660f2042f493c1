//! A database checks fencing tokens, and so rejects the late write of a holder that has lost its lock.
//!
//! Run `cargo run -p integrations --bin fencing_sqlx`. Set `LOCKKEEPER_URL` to use a server. The database is SQLite,
//! in memory.

use lockkeeper::{Keeper, Token};
use sqlx::SqlitePool;

/// `carry` returns the errors of both the lock and the work, so it needs a type for both. `anyhow::Error` works too.
type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, PartialEq)]
enum Sale {
    Sold,
    SoldOut,
    /// A newer holder has written, so this one must stop. Tickets may be left.
    Superseded,
}

async fn sell(database: SqlitePool, token: Token) -> Result<Sale, Error> {
    let mut transaction = database.begin().await?;

    // The token has a statement of its own, so that a stale token is not mistaken for an empty stock.
    // The update also locks the row until the commit.
    let left = sqlx::query_scalar("UPDATE stock SET fence = $1 WHERE id = 1 AND fence <= $1 RETURNING remaining")
        .bind(i64::from(token))
        .fetch_optional(&mut *transaction)
        .await?;

    let sale = match left {
        None => Sale::Superseded,
        Some(0_i64) => Sale::SoldOut,
        Some(_) => {
            let update = sqlx::query("UPDATE stock SET remaining = remaining - 1 WHERE id = 1");
            update.execute(&mut *transaction).await?;
            Sale::Sold
        }
    };

    transaction.commit().await?;
    println!("token {token}: {sale:?}");
    Ok(sale)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let keeper = match std::env::var("LOCKKEEPER_URL") {
        Ok(url) => Keeper::connect(&url).await?,
        Err(_) => {
            eprintln!("LOCKKEEPER_URL is not set, so these locks exclude no other process.");
            Keeper::embedded()
        }
    };
    let database = SqlitePool::connect("sqlite::memory:").await?;
    let schema = "CREATE TABLE stock (id BIGINT PRIMARY KEY, remaining BIGINT NOT NULL, fence BIGINT NOT NULL);
                  INSERT INTO stock VALUES (1, 2, 0)";
    sqlx::raw_sql(schema).execute(&database).await?;

    let mutex = keeper.mutex("lock:stock:1");
    let buy = || mutex.carry(|hold| sell(database.clone(), hold.token()));

    // The first holder is paused before it writes. Dropping its guard stands in for the expiry of its lease.
    let paused = mutex.lock().await?;
    let stale_token = paused.token();
    drop(paused);

    assert_eq!(buy().await?, Sale::Sold);

    // The first holder resumes. Its write is rejected, although a ticket is left.
    assert_eq!(sell(database.clone(), stale_token).await?, Sale::Superseded);
    assert_eq!(buy().await?, Sale::Sold);
    assert_eq!(buy().await?, Sale::SoldOut);
    Ok(())
}
