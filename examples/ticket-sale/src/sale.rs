//! Runs one strategy's sale and builds its report.

use crate::arguments::{Arguments, Strategy};
use crate::error::{SaleError, print_error};
use crate::plan::Plan;
use crate::pool::WorkerPool;
use crate::progress::Progress;
use crate::report::SaleReport;
use crate::server::Server;
use crate::shop::{Shop, mutex_name};
use crate::stock::{EmbeddedStock, RedisStock};
use crate::tally::Tally;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How often the stock's expiry is extended. It is much shorter than the key's lifetime.
const EXTEND_EXPIRY_INTERVAL: Duration = Duration::from_mins(1);
/// Timeout for deleting the keys after a sale. If that fails, they expire.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A sale's report, and warnings that the table has no column for.
#[derive(Debug)]
pub(crate) struct SaleResult {
    pub(crate) report: SaleReport,
    pub(crate) notes: Vec<String>,
}

/// Sells the stock once.
pub(crate) async fn sell(
    arguments: &Arguments,
    server: Option<&Server>,
    strategy: Strategy,
) -> Result<SaleResult, SaleError> {
    let mut plan = Plan::new(
        format!("ticket-sale:{:016x}", fastrand::u64(..)),
        strategy,
        arguments.buyers,
        arguments.requests,
    );
    plan.work = arguments.work;

    let progress = Progress::new(strategy.name(), arguments.requests);
    let sale = SaleRunner {
        arguments,
        strategy,
        progress,
    };

    match server {
        None => sale.embedded(plan).await,
        Some(server) => sale.on_server(plan, server).await,
    }
}

struct SaleRunner<'a> {
    arguments: &'a Arguments,
    strategy: Strategy,
    progress: Progress,
}

impl SaleRunner<'_> {
    async fn embedded(&self, plan: Plan) -> Result<SaleResult, SaleError> {
        let stock = EmbeddedStock::new(self.arguments.stock);
        let shop = Shop::embedded(plan, stock.clone());
        let done = Arc::new(AtomicU64::new(0));
        let (tally, time) = self.watch(Box::pin(shop.serve(Arc::clone(&done))), &done, None).await?;
        Ok(self.result(&tally, stock.left(), time))
    }

    async fn on_server(&self, plan: Plan, server: &Server) -> Result<SaleResult, SaleError> {
        let stock = RedisStock::new(server, &plan.prefix)?;
        // Fail at once if the server is down at the start. Only later outages are retried.
        stock.check_connection().await?;

        // A contended mutex can leave this key for some time.
        let records = [format!("lockkeeper_yield:{{{}}}", mutex_name(&plan.prefix))];
        let sold = self.on_stock(plan, server, &stock).await;

        let removed = tokio::time::timeout(CLEANUP_TIMEOUT, stock.remove(&records)).await;
        if !matches!(removed, Ok(Ok(()))) {
            print_error("the keys of the sale could not be removed; they expire within 15 minutes");
        }
        sold
    }

    async fn on_stock(&self, plan: Plan, server: &Server, stock: &RedisStock) -> Result<SaleResult, SaleError> {
        stock.fill(self.arguments.stock).await?;

        let done = Arc::new(AtomicU64::new(0));
        let (tally, time) = if self.arguments.processes > 1 {
            let pool = WorkerPool::start(plan.share(self.arguments.processes), server).await?;
            self.watch(Box::pin(pool.work(Arc::clone(&done))), &done, Some(stock))
                .await?
        } else {
            let shop = Shop::connect(plan, server).await?;
            self.watch(Box::pin(shop.serve(Arc::clone(&done))), &done, Some(stock))
                .await?
        };

        Ok(self.result(&tally, stock.left().await?, time))
    }

    /// Runs `work` while it shows the progress and extends the stock's expiry.
    async fn watch(
        &self,
        mut work: LocalBoxFuture<'_, Result<Tally, SaleError>>,
        done: &AtomicU64,
        stock: Option<&RedisStock>,
    ) -> Result<(Tally, Duration), SaleError> {
        let start = Instant::now();
        let mut show = tokio::time::interval(PROGRESS_INTERVAL);
        let mut kept = Instant::now();

        // One listener for the whole sale. A new one in each round would miss a signal that arrives with a tick.
        let mut interrupted = pin!(tokio::signal::ctrl_c());
        loop {
            tokio::select! {
                tally = &mut work => return Ok((tally?, start.elapsed())),
                _ = &mut interrupted => return Err(SaleError::Interrupted),
                _ = show.tick() => self.progress.show(done.load(Ordering::Relaxed)),
            }

            if let Some(stock) = stock
                && kept.elapsed() > EXTEND_EXPIRY_INTERVAL
            {
                kept = Instant::now();
                let stock = stock.clone();
                // The buyers report server errors, so this result can be ignored.
                tokio::spawn::<BoxFuture<'_, ()>>(Box::pin(async move { drop(stock.extend_expiry().await) }));
            }
        }
    }

    fn result(&self, tally: &Tally, left: u64, time: Duration) -> SaleResult {
        let name = self.strategy.name();
        let report = tally.report(self.strategy, self.arguments.stock, self.arguments.requests, left, time);

        let mut notes = Vec::new();
        if tally.gave_up > 0 {
            let count = tally.gave_up;
            notes.push(format!("{name}: {count} requests gave up because of contention"));
        }

        let missing = self.arguments.stock.saturating_sub(left).saturating_sub(tally.sold);
        if missing > 0 {
            notes.push(format!(
                "{name}: {missing} tickets were deducted from the stock but not confirmed to a buyer"
            ));
        }

        SaleResult { report, notes }
    }
}
