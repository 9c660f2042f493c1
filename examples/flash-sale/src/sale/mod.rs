//! How tickets are sold: one file for each way to keep buyers apart.
//!
//! All do the same: read what is left, think for a moment, write one less. They differ in who may do so at the same time, and in
//! the condition under which the database takes the write.
//!
//! A buyer *waits* inside the request's own future: when the client goes away, that future is dropped, and nothing is left in any
//! line. A *turn* that has come is carried through in a task of its own, client or not: else the lock could be freed while
//! the write is still on its way to the database.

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
use crate::stock::{Condition, Sale, Sight, Stock};
use crate::waiting_room::{Place, WaitingRoom};
use lockkeeper::{Keeper, Lease, Mutex, RunOutcome};
use outcome::Asked;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::TaskTracker;

/// What `/ticket/sell` sells.
pub const TICKET: &str = "ticket";

/// How the shop works.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// How long a buyer waits for a turn.
    pub(crate) wait: Duration,
    /// How long a lock outlives a process that died.
    pub(crate) lease: Duration,
    /// How long a turn may take.
    pub(crate) turn: Duration,
    /// Between reading and writing.
    pub(crate) think: Duration,
    /// Buyers in the shop at once.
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
    /// Turns that are carried through.
    turns: TaskTracker,
}

/// One buyer's purchase on its way.
struct Purchase {
    shop: Shop,
    event: Arc<str>,
    buyer: Arc<str>,
    asked: Asked,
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
            turns: TaskTracker::new(),
        }
    }

    /// Sells one ticket.
    ///
    /// # Cancelling
    /// A buyer who waits leaves the line. A turn that has come is carried through.
    pub(crate) async fn sell(&self, strategy: Strategy, buyer: &str) -> Result<Outcome, SaleError> {
        let purchase = self.purchase(Some(strategy), TICKET, buyer)?;
        match strategy {
            Strategy::None => unguarded::sell(purchase).await,
            Strategy::Optimistic => optimistic::sell(purchase).await,
            Strategy::Spin => locked::sell(purchase, self.keeper.spin_mutex(lock(strategy))).await,
            Strategy::Mutex => locked::sell(purchase, self.keeper.mutex(lock(strategy))).await,
            Strategy::Fair => locked::sell(purchase, self.keeper.fair_mutex(lock(strategy))).await,
            Strategy::Fenced => fenced::sell(purchase, self.fenced_mutex(lock(strategy))).await,
            Strategy::ReadWrite => read_write::sell(purchase, self.keeper.rwlock(lock(strategy))).await,
            Strategy::Semaphore => semaphore::sell(purchase, self.keeper.semaphore(lock(strategy))).await,
        }
    }

    /// Puts tickets up for sale, and makes ready what a strategy needs on the server.
    pub(crate) async fn put_up(&self, tickets: u64) -> Result<(), SaleError> {
        self.make_ready().await?;
        Ok(self.stock.put(TICKET, tickets).await?)
    }

    /// Makes ready what the first sale needs.
    pub(crate) async fn open(&self, tickets: u64) -> Result<(), SaleError> {
        self.make_ready().await?;
        Ok(self.stock.put_if_new(TICKET, tickets).await?)
    }

    async fn make_ready(&self) -> Result<(), SaleError> {
        if self.deployment.carries(Strategy::Semaphore) {
            semaphore::make_ready(&self.keeper).await?;
        }
        Ok(())
    }

    /// Redisson counts the tokens of its fenced locks in one place, which a quorum has not. Those of a plain mutex rise there as well.
    fn fenced_mutex(&self, name: &str) -> Mutex {
        match self.deployment {
            Deployment::Quorum => self.keeper.mutex(name),
            _ => self.keeper.fenced_mutex(name),
        }
    }

    /// Waits until no turn is under way any more.
    pub(crate) async fn turns_ended(&self) {
        self.turns.close();
        self.turns.wait().await;
    }

    fn purchase(&self, strategy: Option<Strategy>, event: &str, buyer: &str) -> Result<Purchase, SaleError> {
        let place = self.room.enter(strategy, buyer).map_err(|_full| SaleError::Crowded)?;
        Ok(Purchase {
            shop: self.clone(),
            event: event.into(),
            buyer: buyer.into(),
            asked: Asked::now(),
            place,
        })
    }

    /// Carries a turn through, whatever becomes of the caller.
    async fn carry<T: Send + 'static>(&self, turn: impl Future<Output = T> + Send + 'static) -> Result<T, SaleError> {
        let carried = self.turns.spawn(turn).await;
        // A task ends early only if it panicked or the runtime goes down.
        carried.map_err(|_ended| SaleError::Stopping)
    }
}

impl Purchase {
    fn lease(&self) -> Lease {
        Lease::renewed(self.shop.rules.lease)
    }

    /// Does the work of a turn, and gives it up when that takes too long: the lock is held for as long as the turn lasts, also when the
    /// database hangs.
    async fn in_time<T>(&self, work: impl Future<Output = Result<T, SaleError>>) -> Result<T, SaleError> {
        let limit = self.shop.rules.turn;
        match tokio::time::timeout(limit, work).await {
            Ok(done) => done,
            Err(_) => Err(SaleError::TurnTooLong(limit)),
        }
    }

    fn wait(&self) -> Duration {
        self.shop.rules.wait
    }

    async fn look(&self) -> Result<Sight, SaleError> {
        let sight = self.shop.stock.look(&self.event).await?;
        Ok(sight.ok_or_else(|| crate::stock::StockError::NotForSale(self.event.to_string()))?)
    }

    async fn think(&self) {
        tokio::time::sleep(self.shop.rules.think).await;
    }

    async fn record(&self, token: u64, condition: Condition) -> Result<bool, SaleError> {
        let sale = Sale {
            event: &self.event,
            buyer: &self.buyer,
            token,
        };
        Ok(self.shop.stock.record(sale, condition).await?)
    }

    /// Reads, thinks, and writes one less over whatever is there: right as long as nobody else does.
    async fn buy(&self, token: u64) -> Result<Outcome, SaleError> {
        let waited = self.asked.elapsed();
        let sight = self.look().await?;
        if sight.left == 0 {
            return Ok(Outcome::SoldOut);
        }
        self.think().await;
        self.record(token, Condition::Overwrite(sight)).await?;
        Ok(self.asked.receipt(sight.left - 1, token, waited))
    }
}

/// What came of a turn that is cancelled when its hold is lost.
fn settle(ran: RunOutcome<Result<Outcome, SaleError>>) -> Result<Outcome, SaleError> {
    if let Err(error) = &ran.release {
        tracing::debug!(%error, "a turn was not given up in the normal way");
    }
    match (ran.value, ran.lost) {
        (Some(outcome), _) => outcome,
        (None, Some(reason)) => Err(SaleError::TurnLost(reason)),
        (None, None) => Err(SaleError::Stopping),
    }
}

fn lock(strategy: Strategy) -> &'static str {
    strategy.lock_name().unwrap_or("lock:ticket")
}
