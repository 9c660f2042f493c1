//! Sells tickets, with one file per strategy.
//!
//! Every strategy reads the stock, simulates some work, and writes the stock minus one. They differ in how many buyers
//! may do so at once, and in the condition on the write.
//!
//! Sales under a lock use [`Mutex::carry`](lockkeeper::Mutex::carry). A buyer who disconnects while waiting leaves the
//! queue. Once the lock is acquired, the sale completes even without the client, so the lock is not released while the
//! write is in flight.

mod coupon;
mod fenced;
mod locked;
mod optimistic;
mod outcome;
mod read_write;
mod semaphore;
mod strategy;
mod unguarded;

pub use strategy::Strategy;

pub(crate) use outcome::{Outcome, Receipt, SaleError};

use crate::deployment::Deployment;
use crate::stock::{Condition, Sale, Snapshot, Stock, StockError};
use crate::waiting_room::{Place, WaitingRoom};
use lockkeeper::{Keeper, Lease, Token};
use outcome::RequestTime;
use std::sync::Arc;
use std::time::Duration;

/// What `/ticket/sell` sells.
pub const TICKET: &str = "ticket";

/// A dependency that takes longer to reply counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The shop's settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// How long a buyer waits for the lock.
    pub(crate) wait: Duration,
    /// How long a crashed process keeps its lock.
    pub(crate) lease: Duration,
    /// How long a sale may hold the lock.
    pub(crate) max_hold: Duration,
    /// Simulated work between reading and writing the stock.
    pub(crate) think: Duration,
    /// The limit on concurrent buyers.
    pub(crate) max_waiters: usize,
}

/// Everything a sale needs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Shop {
    pub(crate) keeper: Keeper,
    pub(crate) deployment: Deployment,
    pub(crate) stock: Stock,
    pub(crate) room: WaitingRoom,
    rules: Rules,
}

/// A purchase in progress.
struct Purchase {
    shop: Shop,
    strategy: Strategy,
    event: Arc<str>,
    buyer: Arc<str>,
    asked: RequestTime,
    place: Place,
}

impl Shop {
    pub(crate) fn new(keeper: Keeper, deployment: Deployment, stock: Stock, rules: Rules) -> Self {
        Self {
            keeper,
            deployment,
            stock,
            room: WaitingRoom::new(rules.max_waiters),
            rules,
        }
    }

    /// Sells one ticket.
    ///
    /// # Cancel safety
    /// A waiting buyer leaves the queue. A sale that already holds the lock completes.
    pub(crate) async fn sell(&self, strategy: Strategy, buyer: &str) -> Result<Outcome, SaleError> {
        let purchase = self.purchase(Some(strategy), TICKET, buyer)?;
        match strategy {
            Strategy::None => unguarded::sell(purchase).await,
            Strategy::Optimistic => optimistic::sell(purchase).await,
            Strategy::Spin => locked::sell(purchase, self.keeper.spin_mutex(lock(strategy))).await,
            Strategy::Mutex => locked::sell(purchase, self.keeper.mutex(lock(strategy))).await,
            Strategy::Fair => locked::sell(purchase, self.keeper.fair_mutex(lock(strategy))).await,
            Strategy::Fenced => fenced::sell(purchase, self.keeper.mutex(lock(strategy))).await,
            Strategy::ReadWrite => read_write::sell(purchase, self.keeper.rwlock(lock(strategy))).await,
            Strategy::Semaphore => semaphore::sell(purchase, self.keeper.semaphore(lock(strategy))).await,
        }
    }

    /// Resets the stock, which only `strategy` may then sell. Without one, the first sale decides.
    pub(crate) async fn restock(&self, tickets: u64, strategy: Option<Strategy>) -> Result<(), SaleError> {
        Ok(self.stock.put(TICKET, tickets, strategy.map(Strategy::name)).await?)
    }

    /// Initialises the stock if it does not exist.
    pub(crate) async fn open(&self, tickets: u64) -> Result<(), StockError> {
        self.stock.put_if_new(TICKET, tickets).await
    }

    /// Says which of the database and the lock server does not reply, if one does not.
    pub(crate) async fn outage(&self) -> Option<&'static str> {
        let database = tokio::time::timeout(PROBE_TIMEOUT, self.stock.ping());
        let locks = tokio::time::timeout(PROBE_TIMEOUT, self.keeper.inspect("lock:health"));
        match tokio::join!(database, locks) {
            (Ok(Ok(())), Ok(Ok(_))) => None,
            (Ok(Ok(())), _) => Some("the lock server is unreachable"),
            (Ok(Err(StockError::Database(sqlx::Error::Io(_)))), _) => Some("the database is unreachable"),
            (Ok(Err(_)), _) => Some("the database reports an error"),
            // It may be down, or only busy.
            (Err(_), _) => Some("the database has not replied in time"),
        }
    }

    fn purchase(&self, strategy: Option<Strategy>, event: &str, buyer: &str) -> Result<Purchase, SaleError> {
        let place = self.room.enter(strategy, buyer).map_err(|_full| SaleError::Crowded)?;
        Ok(Purchase {
            shop: self.clone(),
            // Coupons are always sold under a mutex.
            strategy: strategy.unwrap_or(Strategy::Mutex),
            event: event.into(),
            buyer: buyer.into(),
            asked: RequestTime::now(),
            place,
        })
    }
}

impl Purchase {
    fn lease(&self) -> Lease {
        Lease::renewed(self.shop.rules.lease)
    }

    /// Runs `work` with the `max_hold` timeout. Without it, a hung database would keep the lock held indefinitely.
    ///
    /// `Mutex::max_hold` would do the same, but rules out local hand-offs.
    async fn with_timeout<T>(&self, work: impl Future<Output = Result<T, SaleError>>) -> Result<T, SaleError> {
        let max_hold = self.shop.rules.max_hold;
        match tokio::time::timeout(max_hold, work).await {
            Ok(done) => done,
            Err(_) => Err(SaleError::MaxHoldExceeded(max_hold)),
        }
    }

    fn wait(&self) -> Duration {
        self.shop.rules.wait
    }

    async fn read(&self) -> Result<Snapshot, SaleError> {
        let snapshot = self.shop.stock.read(&self.event).await?;
        Ok(snapshot.ok_or_else(|| StockError::NotForSale(self.event.to_string()))?)
    }

    async fn think(&self) {
        tokio::time::sleep(self.shop.rules.think).await;
    }

    fn sale(&self, seen: Snapshot, token: Option<Token>) -> Sale<'_> {
        Sale {
            event: &self.event,
            buyer: &self.buyer,
            token: token.map_or(0, i64::from),
            strategy: self.strategy.name(),
            resets: seen.resets,
        }
    }

    async fn record(&self, seen: Snapshot, token: Option<Token>, condition: Condition) -> Result<bool, SaleError> {
        Ok(self.shop.stock.record(self.sale(seen, token), condition).await?)
    }

    /// Buys under an exclusive lock with this token.
    async fn buy_exclusively(self, token: Token) -> Result<Outcome, SaleError> {
        self.place.served(token.get());
        self.with_timeout(self.buy(Some(token))).await
    }

    /// Reads the stock and overwrites it with one less. This is correct only without concurrent writers.
    async fn buy(&self, token: Option<Token>) -> Result<Outcome, SaleError> {
        let waited = self.asked.elapsed();
        let snapshot = self.read().await?;
        if snapshot.left == 0 {
            return Ok(Outcome::SoldOut);
        }

        self.think().await;
        self.record(snapshot, token, Condition::Overwrite(snapshot)).await?;
        Ok(self.asked.receipt(snapshot.left - 1, token, waited))
    }
}

fn lock(strategy: Strategy) -> &'static str {
    strategy.lock_name().unwrap_or("lock:ticket")
}
