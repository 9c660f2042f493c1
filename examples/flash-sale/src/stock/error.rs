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
    Folder(#[from] std::io::Error),
    /// The database refused, or could not be reached.
    #[error("database error: {0}")]
    Database(#[from] sqlx::Error),
    /// The event was never put up for sale.
    #[error("nothing is for sale under \"{0}\"")]
    NotForSale(String),
}
