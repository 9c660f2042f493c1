//! Runs the buyers of one process.

use crate::arguments::Strategy;
use crate::buyer::{Buyer, think};
use crate::error::SaleError;
use crate::plan::Plan;
use crate::server::Server;
use crate::stock::{EmbeddedStock, RedisStock, Stock};
use crate::strategy::{mutex, none, optimistic, spin};
use crate::tally::Tally;
use futures_util::future::BoxFuture;
use lockkeeper::{Keeper, Mutex};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex as Shared, OnceLock, PoisonError};
use std::time::Instant;
use tokio::task::JoinSet;

/// The stock and the keeper that the buyers of one process share.
#[derive(Debug)]
pub(crate) struct Shop<S> {
    plan: Plan,
    stock: S,
    keeper: Option<Keeper>,
}

/// The name of the mutex of a sale.
pub(crate) fn mutex_name(prefix: &str) -> String {
    format!("{prefix}:mutex")
}

impl Shop<EmbeddedStock> {
    /// Creates a shop on the embedded engine.
    pub(crate) fn embedded(plan: Plan, stock: EmbeddedStock) -> Self {
        let keeper = (plan.strategy == Strategy::Mutex).then(Keeper::embedded);
        Self { plan, stock, keeper }
    }
}

impl Shop<RedisStock> {
    /// Connects to a stock on a server, which other processes may share.
    pub(crate) async fn connect(plan: Plan, server: &Server) -> Result<Self, SaleError> {
        let stock = RedisStock::new(server, &plan.prefix)?;
        stock.check_connection().await?;
        if plan.strategy == Strategy::Optimistic {
            stock.open_watch_connections(plan.buyers).await?;
        }

        let keeper = match plan.strategy {
            Strategy::Mutex => Some(server.connect().await?),
            _ => None,
        };
        Ok(Self { plan, stock, keeper })
    }
}

impl<S: Stock> Shop<S> {
    /// Runs all buyers to completion. `done` counts the completed requests.
    ///
    /// # Errors
    ///
    /// The first error that retries did not resolve. The other buyers are then cancelled.
    pub(crate) async fn serve(self, done: Arc<AtomicU64>) -> Result<Tally, SaleError> {
        let mutex = self
            .keeper
            .as_ref()
            .map(|keeper| keeper.mutex(mutex_name(&self.plan.prefix)));
        let begun = Arc::new(AtomicU64::new(0));

        // The buyers share one tally, because a histogram per buyer would take too much memory.
        let tally = Arc::new(Shared::new(Tally::default()));
        let first_error = Arc::new(OnceLock::new());

        let mut buyers = JoinSet::new();
        for number in 0..self.plan.buyers {
            let buyer = run_buyer(
                self.plan.clone(),
                self.stock.clone(),
                mutex.clone(),
                Buyer::new(self.plan.process, number).with_work(self.plan.work),
                Arc::clone(&begun),
                Arc::clone(&tally),
                Arc::clone(&done),
            );
            let first_error = Arc::clone(&first_error);
            buyers.spawn::<BoxFuture<'_, ()>>(Box::pin(async move {
                if let Err(error) = buyer.await {
                    first_error.get_or_init(|| error);
                }
            }));
        }

        while let Some(buyer) = buyers.join_next().await {
            buyer.map_err(|error| SaleError::Process(error.to_string()))?;
            if let Some(error) = first_error.get() {
                return Err(error.clone());
            }
        }

        let mut tally = tally.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(keeper) = &self.keeper {
            keeper.close().await;
            tally.round_trips += keeper.round_trips();
        }
        tally.round_trips += self.stock.round_trips();
        Ok(tally)
    }
}

/// Runs one buyer, who makes purchases until no requests are left.
async fn run_buyer<S: Stock>(
    plan: Plan,
    stock: S,
    mutex: Option<Mutex>,
    mut buyer: Buyer,
    begun: Arc<AtomicU64>,
    tally: Arc<Shared<Tally>>,
    done: Arc<AtomicU64>,
) -> Result<(), SaleError> {
    while begun.fetch_add(1, Ordering::Relaxed) < plan.requests {
        think().await;

        let started = Instant::now();
        let outcome = match (plan.strategy, &mutex) {
            (Strategy::None, _) => none::buy(&stock, &mut buyer).await?,
            (Strategy::Optimistic, _) => optimistic::buy(&stock, &mut buyer).await?,
            (Strategy::Spin, _) => spin::buy(&stock, &mut buyer).await?,
            (Strategy::Mutex, Some(mutex)) => mutex::buy(&stock, mutex, &mut buyer).await?,
            (Strategy::Mutex, None) => return Err(SaleError::Process("the mutex is missing".to_owned())),
        };
        let waited = started.elapsed();

        let mut tally = tally.lock().unwrap_or_else(PoisonError::into_inner);
        tally.count(outcome, waited);
        done.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
