//! Database errors.

/// Why a database operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StockError {
    /// The URL is invalid.
    #[error("invalid database URL: {0}")]
    Address(String),
    /// The temporary file for SQLite could not be made.
    #[error("cannot create a temporary file for the stock: {0}")]
    Folder(std::io::Error),
    /// The database refused, or could not be reached.
    #[error("database error: {0}")]
    Database(sqlx::Error),
    /// SQLite has given up waiting for another writer.
    #[error("the database is locked")]
    Locked,
    /// The event was never put up for sale.
    #[error("nothing is for sale under \"{0}\"")]
    NotForSale(String),
    /// The stock was reset after the buyer had read it.
    #[error("the stock was reset during the sale")]
    Reset,
    /// The stock belongs to the strategy with this name.
    #[error("this stock is sold under the strategy {0}")]
    OtherStrategy(String),
}

impl StockError {
    /// Whether PostgreSQL has ended a fenced transaction, because its token was stale or it was idle for too long.
    #[must_use]
    pub fn is_fenced_off(&self) -> bool {
        const IDLE_IN_TRANSACTION_TIMEOUT: &str = "25P03";
        let Self::Database(sqlx::Error::Database(error)) = self else {
            return false;
        };
        let code = error.code().unwrap_or_default();
        lockkeeper::postgres::is_stale(&code) || code == IDLE_IN_TRANSACTION_TIMEOUT
    }
}

// `#[from]` would also return the cause, which the message shows, as the source.
impl From<sqlx::Error> for StockError {
    fn from(error: sqlx::Error) -> Self {
        match error.as_database_error() {
            Some(refusal) if refusal.message() == "database is locked" => Self::Locked,
            _ => Self::Database(error),
        }
    }
}
