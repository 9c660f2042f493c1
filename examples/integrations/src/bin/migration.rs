//! Three instances start together. One migrates the database, and the others wait for it before they serve.
//!
//! Run `cargo run -p integrations --bin migration`. Set `LOCKKEEPER_URL` to use a server. The database is SQLite, in
//! memory.

use std::time::Duration;

use lockkeeper::Keeper;
use sqlx::{AssertSqlSafe, Executor, SqlitePool};

/// `carry` returns the errors of both the lock and the work, so it needs a type for both. `anyhow::Error` works too.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// Each of these fails if it runs twice.
const MIGRATIONS: [&str; 2] = [
    "CREATE TABLE orders (id BIGINT PRIMARY KEY)",
    "ALTER TABLE orders ADD COLUMN paid BOOLEAN",
];

/// Applies the missing migrations. The database records the progress, so the next holder continues after a crash.
///
/// Each step is committed by a separate request. A database server finishes the statement of a crashed client, and the
/// lock does not wait for that. So a step that committed by itself could be applied twice. With a migration tool, keep
/// the tool's own lock. See "Statements that outlive the lock" in the guide's chapter on cancellation.
async fn migrate(database: SqlitePool, host: &str) -> Result<(), Error> {
    let applied: i64 = sqlx::query_scalar("PRAGMA user_version").fetch_one(&database).await?;
    for (version, statement) in (1..).zip(MIGRATIONS) {
        if version > applied {
            println!("{host} migrates to version {version}");
            let mut transaction = database.begin().await?;
            transaction.execute(statement).await?;
            transaction
                .execute(AssertSqlSafe(format!("PRAGMA user_version = {version}")))
                .await?;
            transaction.commit().await?;
        }
    }
    Ok(())
}

async fn start(keeper: &Keeper, database: SqlitePool, host: &'static str) -> Result<(), Error> {
    // The other instances wait here until the schema is ready.
    let mutex = keeper.mutex("lock:migration").max_wait(Duration::from_mins(10));
    mutex.carry(|_hold| migrate(database, host)).await?;
    println!("{host} is ready");
    Ok(())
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

    tokio::try_join!(
        start(&keeper, database.clone(), "web-1"),
        start(&keeper, database.clone(), "web-2"),
        start(&keeper, database.clone(), "web-3"),
    )?;

    database
        .execute("INSERT INTO orders (id, paid) VALUES (1, TRUE)")
        .await?;
    Ok(())
}
