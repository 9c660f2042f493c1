//! Load tests, called *runs*, which the web page starts and watches.
//!
//! A run sends purchases over real HTTP, for one strategy after another.
//!
//! A run holds a mutex, so only one is active among all instances that share the lock server. A reset of the stock
//! takes that mutex too, because it would distort the run's results.

mod order;
mod outages;
mod view;

pub(crate) use order::RunOrder;
pub(crate) use view::{RunState, RunView};

use crate::load::{Load, Tally};
use crate::open_files;
use crate::problem::{Kind, Problem};
use crate::sale::{SaleError, Shop, Strategy, TICKET};
use crate::stock::{Dialect, StockError};
use lockkeeper::MutexGuard;
use outages::Outages;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use view::{Counter, EngineView, Lap, LapState};

/// How often a run updates its view.
const UPDATE_INTERVAL: Duration = Duration::from_millis(150);
/// How long a run waits for the sales that outlast their requests.
const MAX_SETTLING_TIME: Duration = Duration::from_secs(10);
/// The lock that an instance holds during its run.
const RUN_LOCK: &str = "lock:sale:run";
/// How long to wait for that lock. A reset holds it only briefly, and must not be taken for a run.
const RUN_LOCK_WAIT: Duration = Duration::from_secs(1);

/// Starts and tracks this process's runs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Runs(Arc<Inner>);

struct Inner {
    shop: Shop,
    /// Where this service listens.
    address: SocketAddr,
    allowed: bool,
    view: Mutex<RunView>,
    outages: Outages,
    /// The current run.
    running: Mutex<Option<Running>>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// A run in progress.
struct Running {
    id: String,
    stop: CancellationToken,
}

impl Runs {
    pub(crate) fn new(shop: Shop, address: SocketAddr, allowed: bool, stop: CancellationToken) -> Self {
        let idle = RunView {
            id: String::new(),
            state: RunState::Idle,
            error: None,
            outage: None,
            engine: shop.deployment.name(),
            unsupported: shop.deployment.unsupported(),
            database: match shop.stock.dialect() {
                Dialect::MySql => "mysql",
                Dialect::Postgres => "postgres",
                Dialect::Sqlite => "sqlite",
            },
            order: None,
            short_of_files: false,
            laps: Vec::new(),
            counter: None,
        };

        let inner = Arc::new(Inner {
            shop,
            address,
            allowed,
            view: Mutex::new(idle),
            outages: Outages::default(),
            running: Mutex::default(),
            stop: stop.clone(),
            tasks: TaskTracker::new(),
        });

        let probing = Arc::clone(&inner);
        tokio::spawn(stop.run_until_cancelled_owned(async move { probing.outages.probe(&probing.shop).await }));
        Self(inner)
    }

    /// The current run, or the last one.
    pub(crate) fn view(&self) -> RunView {
        RunView {
            outage: self.0.outages.latest(),
            ..self.0.view().clone()
        }
    }

    fn is_running(&self) -> bool {
        self.0.running().is_some()
    }

    /// Resets the stock, unless any instance has a run.
    pub(crate) async fn restock(&self, tickets: u64) -> Result<(), Problem> {
        let guard = self.lock().await?;
        Ok(guard.run(|_| self.0.shop.restock(tickets, None)).await?)
    }

    /// Starts a run.
    pub(crate) async fn start(&self, mut order: RunOrder) -> Result<RunView, Problem> {
        if !self.0.allowed {
            return Err(Problem::new(
                Kind::RunsOff,
                "start the service with --runs true, or on a loopback address",
            ));
        }
        order.check()?;
        if let Some(unsupported_reason) = self.0.shop.deployment.unsupported_reason(&order.strategies) {
            return Err(Problem::new(Kind::Unsupported, unsupported_reason));
        }

        // More buyers would take the files that the database and the page need.
        let max_buyers = open_files::max_buyers();
        let short_of_files = order.concurrency > max_buyers;
        order.concurrency = order.concurrency.min(max_buyers);

        let guard = self.lock().await?;
        let stop = self.0.stop.child_token();
        let id = format!("{:016x}", fastrand::u64(..));
        *self.0.running() = Some(Running {
            id: id.clone(),
            stop: stop.clone(),
        });

        let laps = order.strategies.iter().map(|strategy| Lap::waiting(*strategy, &order));
        let mut view = self.0.view();
        view.id.clone_from(&id);
        view.state = RunState::Running;
        view.error = None;
        view.laps = laps.collect();
        view.order = Some(order.clone());
        view.short_of_files = short_of_files;

        let inner = Arc::clone(&self.0);
        self.0.tasks.spawn(async move {
            let ending = inner.conduct_under(&guard, &order, &stop).await;
            // A run that has finished keeps its result, even if the release fails. A slow one goes on by itself.
            let _ = tokio::time::timeout(RUN_LOCK_WAIT, guard.unlock()).await;
            inner.end(&id, ending);
        });
        Ok(view.clone())
    }

    async fn lock(&self) -> Result<MutexGuard, Problem> {
        let mutex = self.0.shop.keeper.mutex(RUN_LOCK).max_wait(RUN_LOCK_WAIT);
        let locked = match mutex.try_lock().await {
            Err(error) if error.is_busy() && !self.is_running() => mutex.lock().await,
            tried => tried,
        };

        match locked {
            Err(error) if error.is_busy() => Err(Problem::new(Kind::RunInProgress, self.describe_other_run().await)),
            locked => Ok(locked?),
        }
    }

    /// Says who holds the lock of a run, and what the user can do about it.
    async fn describe_other_run(&self) -> String {
        if self.is_running() {
            return "wait for it to finish, or stop it".to_owned();
        }

        let found = self.0.shop.keeper.inspect_holders(RUN_LOCK).await;
        let holder = found.ok().and_then(|found| found.holders.into_iter().next());
        let Some((left, holder)) = holder.and_then(|holder| Some((holder.time_left?, holder))) else {
            return "another instance had a run; try again".to_owned();
        };
        format!(
            "its lock is held by {holder}; stop it on that instance. If the instance has crashed, the lock expires in \
             {} s",
            left.as_secs() + 1
        )
    }

    /// Stops the current run. Returns `false` if there is none.
    pub(crate) fn stop(&self) -> bool {
        match self.0.running().as_ref() {
            Some(running) => {
                running.stop.cancel();
                true
            }
            None => false,
        }
    }

    /// Waits until all runs have ended.
    pub(crate) async fn ended(&self) {
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }
}

impl Inner {
    fn running(&self) -> std::sync::MutexGuard<'_, Option<Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn view(&self) -> std::sync::MutexGuard<'_, RunView> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes a run's final state. Its lock is already released, so a newer run may have started and must not be
    /// changed.
    fn end(&self, id: &str, ending: Result<RunState, String>) {
        if let Err(error) = &ending {
            tracing::warn!(error, "a run failed");
        }

        self.running().take_if(|running| running.id == id);
        let mut view = self.view();
        if view.id != id {
            return;
        }

        view.state = *ending.as_ref().unwrap_or(&RunState::Failed);
        view.error = ending.err();
        view.counter = None;
        for lap in &mut view.laps {
            lap.state = match lap.state {
                LapState::Waiting => LapState::Skipped,
                LapState::Running => LapState::Incomplete,
                ended => ended,
            };
        }
    }

    /// Stops the run if its lock is lost. `guard.run` would cancel it, and its last sales would not be counted.
    async fn conduct_under(
        &self,
        guard: &MutexGuard,
        order: &RunOrder,
        stop: &CancellationToken,
    ) -> Result<RunState, String> {
        let mut conducting = pin!(self.conduct(order, stop));
        tokio::select! {
            ran = &mut conducting => ran.map_err(|error| error.to_string()),
            reason = guard.lost() => {
                stop.cancel();
                // The loss is the cause, whatever fails after it.
                let _ = conducting.await;
                Err(format!("the run has lost its lock: {reason}"))
            }
        }
    }

    async fn conduct(&self, order: &RunOrder, stop: &CancellationToken) -> Result<RunState, SaleError> {
        for (number, strategy) in order.strategies.iter().enumerate() {
            if stop.is_cancelled() {
                break;
            }
            self.lap(number, *strategy, order, stop).await?;
        }
        Ok(if stop.is_cancelled() {
            RunState::Stopped
        } else {
            RunState::Done
        })
    }

    /// Sells the stock under one strategy.
    async fn lap(
        &self,
        number: usize,
        strategy: Strategy,
        order: &RunOrder,
        stop: &CancellationToken,
    ) -> Result<(), SaleError> {
        let id = self.view().id.clone();
        self.shop.restock(order.stock, Some(strategy)).await?;
        let (_, resets) = self.shop.stock.count(TICKET).await?;

        let load = Load {
            targets: vec![self.address],
            strategy,
            requests: order.requests,
            concurrency: order.concurrency,
        };
        let tally = Arc::new(Tally::begin());
        let begun = Instant::now();
        let mut sending = pin!(crate::load::send(load, &tally, stop));

        let mut samples = tokio::time::interval(UPDATE_INTERVAL);
        samples.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut over = false;
        while !over {
            tokio::select! {
                () = &mut sending => over = true,
                _ = samples.tick() => {}
            }

            let ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
            let is_cut_short = over && stop.is_cancelled();
            let may_have_carried_sales = is_cut_short || (over && tally.has_failures());
            let is_settled = !may_have_carried_sales || self.wait_for_carried_sales(strategy).await;

            // An instance with another lock server can reset the stock, and so can any once the run's lock is lost.
            let (books, resets_now) = self.shop.stock.count(TICKET).await?;
            if resets_now != resets {
                return Err(StockError::Reset.into());
            }

            let figures = tally.figures(strategy, order.requests, books);
            let counter = if over { None } else { Some(self.counter(strategy).await) };

            // After the loss of the lock, a newer run may have started.
            let mut view = self.view();
            if view.id != id {
                break;
            }
            view.counter = counter;
            if let Some(lap) = view.laps.get_mut(number) {
                lap.state = match over {
                    false => LapState::Running,
                    true if !is_settled => LapState::Incomplete,
                    true if is_cut_short => LapState::Stopped,
                    true => LapState::Done,
                };
                lap.note(figures, ms, over);
            }
        }
        Ok(())
    }

    /// Waits a while for the sales that go on after their requests have ended, so that the last count includes them.
    /// Returns whether they have all ended.
    async fn wait_for_carried_sales(&self, strategy: Strategy) -> bool {
        let emptied = async {
            loop {
                tokio::time::sleep(UPDATE_INTERVAL).await;
                let present = self.shop.room.present(strategy);
                if present.serving + present.waiting == 0 {
                    break;
                }
            }
            // A sale that was cancelled has left the room, but its commit goes on.
            self.shop.stock.wait_for_commits(TICKET).await
        };
        // Other buyers may keep the shop busy, and a shutdown has its own time for such sales.
        let waited = tokio::time::timeout(MAX_SETTLING_TIME, self.stop.run_until_cancelled(emptied)).await;
        matches!(waited, Ok(Some(Ok(()))))
    }

    /// The current holders and waiters. This is only for display, so a slow reply from the lock server is left out.
    async fn counter(&self, strategy: Strategy) -> Counter {
        let lock = strategy.lock_name();
        let engine = match lock {
            Some(lock) => tokio::time::timeout(UPDATE_INTERVAL, self.shop.keeper.inspect(lock)).await,
            None => return Counter::without_lock(strategy, self.shop.room.present(strategy)),
        };

        Counter {
            strategy,
            lock,
            present: self.shop.room.present(strategy),
            engine: engine.ok().and_then(Result::ok).map(|found| EngineView {
                time_left_ms: found
                    .holders
                    .iter()
                    .filter_map(|holder| holder.time_left)
                    .max()
                    .map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
                holders: found.holders.len(),
                waiting: found.waiting.len(),
                token: found.token,
                kind: found.kind.map(|kind| kind.to_string()),
            }),
        }
    }
}

impl Counter {
    fn without_lock(strategy: Strategy, present: crate::waiting_room::Present) -> Self {
        Self {
            strategy,
            lock: None,
            present,
            engine: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deployment::Deployment;
    use crate::sale::Rules;
    use crate::stock::Stock;
    use lockkeeper::Keeper;

    #[tokio::test]
    async fn a_run_is_not_ended_by_the_end_of_the_one_before() {
        // This listener accepts connections but never replies, which keeps the run active.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let rules = Rules {
            wait: Duration::from_secs(1),
            lease: Duration::from_secs(30),
            max_hold: Duration::from_secs(10),
            think: Duration::ZERO,
            max_waiters: 10,
        };
        let stock = Stock::open(None).await.expect("a stock");
        let shop = Shop::new(Keeper::embedded(), Deployment::Embedded, stock, rules);
        let address = silent.local_addr().expect("an address");
        let runs = Runs::new(shop, address, true, CancellationToken::new());

        let order = RunOrder {
            stock: 1,
            requests: 1,
            concurrency: 1,
            strategies: vec![Strategy::Mutex],
        };
        let begun = runs.start(order).await.expect("it begins");

        runs.0.end("the one before", Ok(RunState::Done));
        let seen = runs.view();
        assert_eq!((seen.id, seen.state), (begun.id, RunState::Running));

        assert!(runs.stop(), "it can still be stopped");
        runs.ended().await;
        assert_eq!(runs.view().state, RunState::Stopped);
        assert!(!runs.is_running());
    }
}
