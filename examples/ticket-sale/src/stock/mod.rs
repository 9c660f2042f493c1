//! The stock: a stored number of tickets that each sale decrements.
//!
//! A write stores the number that the buyer read, minus one. That is a race, and preventing it is the strategy's job.
//!
//! The stock tolerates a server that is killed and restarts with its data. Each sale has a sequence number, and the
//! stock stores each buyer's last one. So a write whose reply was lost can be retried and still counts once.

mod connection;
mod embedded;
mod redis;

pub(crate) use embedded::EmbeddedStock;
pub(crate) use redis::RedisStock;

use crate::error::SaleError;
use std::time::{Duration, Instant};

/// The result of reading the stock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StockReading {
    /// Tickets left.
    pub(crate) left: u64,
    /// The number of this buyer's last recorded sale; 0 before the first.
    pub(crate) last: u64,
}

/// A sale to be written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sale<'a> {
    /// The buyer's name.
    pub(crate) buyer: &'a str,
    /// The buyer's sequence number for this sale.
    pub(crate) number: u64,
    /// The buyer's last recorded sequence number. The write succeeds only if the stock still has this number.
    pub(crate) previous: u64,
    /// Tickets left after it.
    pub(crate) left: u64,
    /// The fencing token, or 0 where the strategy has none.
    pub(crate) token: u64,
}

/// The operations on a stock, each one round trip.
///
/// All except [`watch`](Stock::watch) and [`commit`](Stock::commit) are idempotent, and are retried while the server is
/// unreachable.
pub(crate) trait Stock: Clone + Send + Sync + 'static {
    /// The state of a `WATCH`, which makes a later write conditional.
    type Watch: Send;

    /// Reads the stock. Returns `None` if `token` is not 0 and the stock has seen a higher one.
    ///
    /// The read also fences off lower tokens. Otherwise a previous holder's delayed write could land between this
    /// holder's read and write.
    fn read(
        &self,
        buyer: &str,
        token: u64,
        until: Option<Instant>,
    ) -> impl Future<Output = Result<Option<StockReading>, SaleError>> + Send;

    /// Sets the number unconditionally, without recording a buyer.
    fn overwrite(&self, left: u64) -> impl Future<Output = Result<(), SaleError>> + Send;

    /// Sets the number and records the sale. Returns `true` if the sale is recorded, now or by an earlier attempt.
    ///
    /// Returns `false` and changes nothing if the stock has seen a higher token, or if `sale.previous` does not match.
    fn record(&self, sale: &Sale<'_>, until: Option<Instant>) -> impl Future<Output = Result<bool, SaleError>> + Send;

    /// Reads the stock and watches it for changes.
    fn watch(&self, buyer: &str) -> impl Future<Output = Result<(StockReading, Self::Watch), SaleError>> + Send;

    /// Records the sale unless the stock changed after `watch`. Returns whether it was recorded.
    fn commit(&self, watch: Self::Watch, sale: &Sale<'_>) -> impl Future<Output = Result<bool, SaleError>> + Send;

    /// Tries to acquire the spin lock with `SET NX PX`. Returns whether the caller holds it.
    fn try_lock(&self, value: &str, ttl: Duration) -> impl Future<Output = Result<bool, SaleError>> + Send;

    /// Deletes the spin lock if it has this value.
    fn unlock(&self, value: &str, until: Option<Instant>) -> impl Future<Output = Result<(), SaleError>> + Send;

    /// How many requests were sent so far.
    fn round_trips(&self) -> u64;
}
