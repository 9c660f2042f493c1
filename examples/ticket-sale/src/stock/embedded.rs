//! The stock in memory. As on a server, each step is atomic, but a sequence of steps is not.
//!
//! Each read and write takes as long as a query to a nearby server. Locks have no such delay, neither the spin lock
//! here nor the mutex on the embedded engine.

use super::{Sale, Stock, StockReading};
use crate::error::SaleError;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const QUERY_TIME: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
struct StockState {
    left: u64,
    fence: u64,
    /// Rises with every write.
    version: u64,
    /// The last sale of each buyer.
    sales: HashMap<String, u64>,
    /// The value and expiry of the spin lock.
    lock: Option<(String, Instant)>,
    steps: u64,
}

impl StockState {
    fn reading(&self, buyer: &str) -> StockReading {
        StockReading {
            left: self.left,
            last: self.sales.get(buyer).copied().unwrap_or(0),
        }
    }

    fn write(&mut self, sale: &Sale<'_>) {
        self.left = sale.left;
        self.sales.insert(sale.buyer.to_owned(), sale.number);
        self.version += 1;
    }
}

/// A stock that lives in memory.
#[derive(Clone, Debug)]
pub(crate) struct EmbeddedStock(Arc<Mutex<StockState>>);

impl EmbeddedStock {
    pub(crate) fn new(left: u64) -> Self {
        Self(Arc::new(Mutex::new(StockState {
            left,
            ..StockState::default()
        })))
    }

    /// Tickets left.
    pub(crate) fn left(&self) -> u64 {
        self.state().left
    }

    fn state(&self) -> MutexGuard<'_, StockState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for [`QUERY_TIME`] and counts a step. It yields in a loop, because tokio's timers take a millisecond.
    async fn query(&self) {
        let start = Instant::now();
        while start.elapsed() < QUERY_TIME {
            tokio::task::yield_now().await;
        }
        self.step().await;
    }

    /// Counts a step, and lets other tasks run now and then, as waiting for a server would.
    async fn step(&self) {
        tokio::task::consume_budget().await;
        self.state().steps += 1;
    }
}

impl Stock for EmbeddedStock {
    /// The version that was read.
    type Watch = u64;

    async fn read(&self, buyer: &str, token: u64, _until: Option<Instant>) -> Result<Option<StockReading>, SaleError> {
        self.query().await;
        let mut state = self.state();
        if token > 0 {
            if token < state.fence {
                return Ok(None);
            }
            state.fence = token;
        }
        Ok(Some(state.reading(buyer)))
    }

    async fn overwrite(&self, left: u64) -> Result<(), SaleError> {
        self.query().await;
        self.state().left = left;
        Ok(())
    }

    async fn record(&self, sale: &Sale<'_>, _until: Option<Instant>) -> Result<bool, SaleError> {
        self.query().await;

        let mut state = self.state();
        let last = state.reading(sale.buyer).last;
        if last == sale.number {
            return Ok(true);
        }
        if last != sale.previous || sale.token < state.fence {
            return Ok(false);
        }

        state.write(sale);
        Ok(true)
    }

    async fn watch(&self, buyer: &str) -> Result<(StockReading, u64), SaleError> {
        self.query().await;
        let state = self.state();
        Ok((state.reading(buyer), state.version))
    }

    async fn commit(&self, watch: u64, sale: &Sale<'_>) -> Result<bool, SaleError> {
        self.query().await;
        let mut state = self.state();
        let unchanged = state.version == watch;
        if unchanged {
            state.write(sale);
        }
        Ok(unchanged)
    }

    async fn try_lock(&self, value: &str, ttl: Duration) -> Result<bool, SaleError> {
        self.step().await;
        let now = Instant::now();
        let mut state = self.state();
        let taken = state.lock.as_ref().is_some_and(|(_, end)| *end > now);
        if !taken {
            state.lock = Some((value.to_owned(), now + ttl));
        }
        Ok(!taken)
    }

    async fn unlock(&self, value: &str, _until: Option<Instant>) -> Result<(), SaleError> {
        self.step().await;
        self.state().lock.take_if(|(holder, _)| holder == value);
        Ok(())
    }

    fn round_trips(&self) -> u64 {
        self.state().steps
    }
}
