//! The stock in a database, with one row for the remaining tickets and one row per sale.
//!
//! A sale updates the stock and inserts its row in one transaction, so the stock never falls without a recorded sale.
//! The strategies differ in the condition on the update.
//!
//! Each strategy has its own lock, and a reset takes none of them. So the row names the one strategy that sells this
//! stock, and counts the resets. Between the buyers of one stock, only the strategy prevents overselling.

mod books;
mod dialect;
mod error;
mod fenced;
mod row;

pub use books::Books;
pub use dialect::Dialect;
pub use error::StockError;
pub use fenced::FencedTransaction;

use dialect::ADDED_COLUMNS;
use lockkeeper::postgres::DEFAULT_SCHEMA;
use row::{read, record};
use sqlx::any::AnyPoolOptions;
use sqlx::{AnyConnection, AnyPool, AssertSqlSafe, Connection, Executor, Row, SqlStr};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// The pool size. For SQLite, this counts only the reading connections.
const CONNECTIONS: u32 = 16;
/// How long a statement waits for a connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

/// The stock and its sales. Cheap to clone.
#[derive(Clone)]
pub struct Stock(Arc<Pools>);

struct Pools {
    dialect: Dialect,
    reading: AnyPool,
    /// SQLite allows one writer at a time. With a single connection, writers queue in the pool instead of polling.
    writing: AnyPool,
    /// One connection that stays open for a run's counts and for probes. Buyers may use up the other pools, and even
    /// the process's file descriptors.
    watching: AnyPool,
    /// The temporary SQLite folder, deleted on drop.
    _folder: Option<TempDir>,
}

/// The stock as a buyer read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// Tickets left.
    pub left: u64,
    /// Rises with every write.
    pub version: i64,
    /// How often the stock has been reset.
    pub resets: i64,
}

/// A sale to be written.
#[derive(Clone, Copy, Debug)]
pub struct Sale<'a> {
    /// What is for sale.
    pub event: &'a str,
    /// The buyer's name.
    pub buyer: &'a str,
    /// The buyer's fencing token, or 0 if there is none.
    pub token: i64,
    /// The name of the buyer's strategy.
    pub strategy: &'a str,
    /// The [`resets`](Snapshot::resets) of the stock that the buyer has read.
    pub resets: i64,
}

/// The condition under which a sale is written.
#[derive(Clone, Copy, Debug)]
pub enum Condition {
    /// No condition: writes the snapshot's stock minus one. This is correct only without concurrent writers.
    Overwrite(Snapshot),
    /// The row has not changed since the snapshot.
    Unchanged(Snapshot),
    /// A ticket is left at the moment of writing.
    SomeLeft,
    /// A ticket is left, and no later holder has written: the highest token is not above the sale's.
    ///
    /// On PostgreSQL the table has no column for that. Use [`Stock::begin_fenced`] there.
    NotFencedOff,
}

impl Stock {
    /// Opens the database and creates missing tables. Without a URL, uses a temporary SQLite file.
    ///
    /// # Errors
    /// If it cannot be opened. The error never repeats the URL.
    pub async fn open(url: Option<&str>) -> Result<Self, StockError> {
        sqlx::any::install_default_drivers();

        let mut folder = None;
        let url = match url {
            Some(url) => url.to_owned(),
            None => {
                let created = tempfile::Builder::new().prefix("flash-sale-").tempdir();
                let folder = folder.insert(created.map_err(StockError::Folder)?);
                sqlite_url(&folder.path().join("stock.db"))?
            }
        };

        let dialect = Dialect::of_url(&url)?;
        let kept_open = options(1).idle_timeout(None).max_lifetime(None);
        let (reading, writing, watching) = match dialect {
            Dialect::Sqlite => {
                let url = for_sqlite(&url)?;
                // Open the writer first. It creates the file and switches it permanently to write-ahead logging.
                let writing = sqlite_pool(&url, options(1)).await?;
                make_tables(dialect, &writing).await?;
                let reading = sqlite_pool(&url, options(CONNECTIONS)).await?;
                (reading, writing, sqlite_pool(&url, kept_open).await?)
            }
            _ => {
                check_connection(&url).await?;
                let pool = options(CONNECTIONS).connect(&url).await?;
                make_tables(dialect, &pool).await?;
                (pool.clone(), pool, kept_open.connect(&url).await?)
            }
        };

        Ok(Self(Arc::new(Pools {
            dialect,
            reading,
            writing,
            watching,
            _folder: folder,
        })))
    }

    /// What kind of database it is.
    #[must_use]
    pub fn dialect(&self) -> Dialect {
        self.0.dialect
    }

    /// Sets the stock to `left` and deletes earlier sales. Keeps the fence, so that stale tokens are still rejected.
    ///
    /// Only `strategy` may sell the new stock. Without one, the first sale decides.
    ///
    /// # Errors
    /// If the database fails.
    pub async fn put(&self, event: &str, left: u64, strategy: Option<&str>) -> Result<(), StockError> {
        self.put_if_new(event, left).await?;

        let left = stored(left);
        let mut writing = self.0.writing.begin().await?;
        let reset = "update ticket_stock set stock = $1, remaining = $2, strategy = $3, \
                     version = version + 1, resets = resets + 1 where event = $4";
        sqlx::query(self.adapt(reset))
            .bind(left)
            .bind(left)
            .bind(strategy.unwrap_or_default().to_owned())
            .bind(event.to_owned())
            .execute(&mut *writing)
            .await?;

        sqlx::query(self.adapt("delete from ticket_sale where event = $1"))
            .bind(event.to_owned())
            .execute(&mut *writing)
            .await?;

        Ok(writing.commit().await?)
    }

    /// Creates the event with `left` tickets, unless it exists.
    ///
    /// # Errors
    /// If the database fails.
    pub async fn put_if_new(&self, event: &str, left: u64) -> Result<(), StockError> {
        let left = stored(left);
        sqlx::query(self.0.dialect.insert_new())
            .bind(event.to_owned())
            .bind(left)
            .bind(left)
            .execute(&self.0.writing)
            .await?;
        Ok(())
    }

    /// Reads the stock; `None` if the event is not for sale.
    ///
    /// # Errors
    /// If the database fails.
    pub async fn read(&self, event: &str) -> Result<Option<Snapshot>, StockError> {
        read(self.0.dialect, &mut *self.0.reading.acquire().await?, event).await
    }

    /// The highest token that has written under [`Condition::NotFencedOff`].
    ///
    /// # Errors
    /// If the database fails or is PostgreSQL, or the event is not for sale.
    pub async fn highest_token(&self, event: &str) -> Result<i64, StockError> {
        let statement = self.adapt("select fence from ticket_stock where event = $1");
        let query = sqlx::query_scalar(statement).bind(event.to_owned());
        Ok(query.fetch_one(&self.0.reading).await?)
    }

    /// Writes a sale if the condition holds. Returns whether it did.
    ///
    /// # Errors
    /// - [`StockError::Reset`] or [`StockError::OtherStrategy`] if the sale does not belong to the current stock.
    /// - If the database fails. If the connection broke during the commit, the sale may be recorded anyway.
    ///
    /// # Cancel safety
    /// Nothing is written, unless the commit was already on its way.
    pub async fn record(&self, sale: Sale<'_>, condition: Condition) -> Result<bool, StockError> {
        record(self.0.dialect, self.0.writing.begin().await?, sale, condition).await
    }

    /// Counts what was sold.
    ///
    /// # Errors
    /// If the database fails, or [`StockError::NotForSale`] for an unknown event.
    pub async fn books(&self, event: &str) -> Result<Books, StockError> {
        Ok(self.count_on(&self.0.reading, event).await?.0)
    }

    /// Returns the [`books`](Self::books) and the stock's [`resets`](Snapshot::resets), without waiting for buyers.
    pub(crate) async fn count(&self, event: &str) -> Result<(Books, i64), StockError> {
        self.count_on(&self.0.watching, event).await
    }

    async fn count_on(&self, pool: &AnyPool, event: &str) -> Result<(Books, i64), StockError> {
        let statement = self.adapt(
            "select s.stock, s.remaining, (select count(*) from ticket_sale t where t.event = s.event), s.resets \
             from ticket_stock s where s.event = $1",
        );
        let row = sqlx::query(statement)
            .bind(event.to_owned())
            .fetch_optional(pool)
            .await?
            .ok_or_else(|| StockError::NotForSale(event.to_owned()))?;

        let books = Books::new(
            loaded(row.try_get(0)?),
            loaded(row.try_get(1)?),
            loaded(row.try_get(2)?),
        );
        Ok((books, row.try_get(3)?))
    }

    /// Waits for the commits that are on their way, by taking the lock of the event's row.
    pub(crate) async fn wait_for_commits(&self, event: &str) -> Result<(), StockError> {
        let statement = self.adapt("update ticket_stock set version = version where event = $1");
        let query = sqlx::query(statement).bind(event.to_owned());
        query.execute(&self.0.writing).await?;
        Ok(())
    }

    /// Checks that the database replies.
    ///
    /// # Errors
    /// If the database fails.
    pub async fn ping(&self) -> Result<(), StockError> {
        self.0.watching.execute("select 1").await?;
        Ok(())
    }

    /// Closes all connections.
    pub async fn close(&self) {
        self.0.reading.close().await;
        self.0.writing.close().await;
        self.0.watching.close().await;
    }

    fn adapt(&self, statement: &'static str) -> SqlStr {
        self.0.dialect.adapt(statement)
    }
}

impl fmt::Debug for Stock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stock")
            .field("dialect", &self.0.dialect)
            .finish_non_exhaustive()
    }
}

/// The address of a SQLite file.
///
/// # Errors
/// If the path is not UTF-8.
pub fn sqlite_url(file: &std::path::Path) -> Result<String, StockError> {
    let path = file
        .to_str()
        .ok_or_else(|| StockError::Address("the path of the file is not UTF-8".to_owned()))?;
    Ok(format!("sqlite:{path}"))
}

fn for_sqlite(url: &str) -> Result<String, StockError> {
    if url.contains(":memory:") || url.contains("mode=memory") {
        return Err(StockError::Address(
            "connections cannot share an in-memory SQLite database; name a file or omit --database".to_owned(),
        ));
    }

    // `mode=rwc` creates a missing file.
    Ok(match url {
        _ if url.contains("mode=") => url.to_owned(),
        _ if url.contains('?') => format!("{url}&mode=rwc"),
        _ => format!("{url}?mode=rwc"),
    })
}

fn options(connections: u32) -> AnyPoolOptions {
    AnyPoolOptions::new()
        .max_connections(connections)
        .acquire_timeout(ACQUIRE_TIMEOUT)
}

async fn sqlite_pool(url: &str, options: AnyPoolOptions) -> Result<AnyPool, StockError> {
    let pool = options.after_connect(|connection, _| {
        Box::pin(async move {
            // Set the timeout first, because the other two pragmas may have to wait for a lock. It is shorter than
            // `ACQUIRE_TIMEOUT` and the default `--max-hold`, whose errors would otherwise hide SQLite's.
            for pragma in [
                "pragma busy_timeout = 5000",
                "pragma journal_mode = wal",
                "pragma synchronous = normal",
            ] {
                connection.execute(pragma).await?;
            }
            Ok(())
        })
    });
    Ok(pool.connect(url).await?)
}

/// Tries a single connection to get the real error. A pool would retry and report only a timeout.
async fn check_connection(url: &str) -> Result<(), StockError> {
    let connection = tokio::time::timeout(ACQUIRE_TIMEOUT, AnyConnection::connect(url)).await;
    let connection = connection.map_err(|_| StockError::Database(sqlx::Error::PoolTimedOut))??;
    Ok(connection.close().await?)
}

async fn make_tables(dialect: Dialect, pool: &AnyPool) -> Result<(), StockError> {
    for table in dialect.tables() {
        pool.execute(AssertSqlSafe(table)).await?;
    }
    for (column, definition) in ADDED_COLUMNS {
        add_column(pool, column, definition).await?;
    }

    if dialect == Dialect::Postgres {
        // This creates `lockkeeper.fence`, which is also needed if the locks are on another server.
        let schema = lockkeeper::postgres::schema(DEFAULT_SCHEMA).expect("the default name is valid");
        pool.execute(AssertSqlSafe(schema)).await?;
    }
    Ok(())
}

/// Adds a column to `ticket_stock` unless it is there. Only PostgreSQL and MariaDB have `if not exists` for that.
async fn add_column(pool: &AnyPool, column: &'static str, definition: &'static str) -> Result<(), StockError> {
    let probe = format!("select {column} from ticket_stock where 1 = 0");
    let exists = async || pool.execute(AssertSqlSafe(probe.as_str())).await.is_ok();
    if exists().await {
        return Ok(());
    }

    let addition = format!("alter table ticket_stock add column {column} {definition}");
    match pool.execute(AssertSqlSafe(addition)).await {
        // Another instance may have added it meanwhile.
        Err(error) if !exists().await => Err(error.into()),
        _ => Ok(()),
    }
}

fn stored(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn loaded(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}
