//! Runs the example `partitions` on each store, while replicas come, go, crash and are cut off.

#[path = "../../examples/partitions.rs"]
#[allow(dead_code, reason = "the tests do not call its `main`")]
mod example;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::simulation::{Link, Matcher};
use lockkeeper::{Error, HoldView, Keeper};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{secs, soon, spawn};

/// The time for which a lock outlives a silent holder, and a few rounds of the example.
const AFTER_A_LEASE: Duration = secs(40);

/// What the work of all replicas has done.
#[derive(Default)]
struct Ledger {
    /// The replica that works on each partition.
    workers: BTreeMap<String, usize>,
    starts: usize,
    overlaps: usize,
}

/// Keeps a partition in the ledger for as long as its work exists.
struct Working(Arc<Mutex<Ledger>>, String);

impl Working {
    fn start(shared: Arc<Mutex<Ledger>>, partition: &str, replica: usize) -> Self {
        let mut ledger = shared.lock().unwrap();
        ledger.starts += 1;
        ledger.overlaps += usize::from(ledger.workers.insert(partition.to_owned(), replica).is_some());
        drop(ledger);
        Self(shared, partition.to_owned())
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        self.0.lock().unwrap().workers.remove(&self.1);
    }
}

struct Replica {
    link: Link,
    keeper: Keeper,
    task: JoinHandle<()>,
}

struct Service {
    fleet: Fleet,
    ledger: Arc<Mutex<Ledger>>,
    started: Cell<usize>,
}

impl Service {
    fn on(store: Store) -> Self {
        Self {
            fleet: Fleet::on(store),
            ledger: Arc::default(),
            started: Cell::new(0),
        }
    }

    fn start(&self) -> Replica {
        self.start_with(async |_| pending().await)
    }

    fn start_with<F>(&self, work: impl FnOnce(HoldView) -> F + Clone + Send + 'static) -> Replica
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let number = self.started.replace(self.started.get() + 1);
        let ledger = Arc::clone(&self.ledger);
        let (link, keeper) = self.fleet.process(Keeper::builder());

        let task = spawn(example::replica(keeper.clone(), move |hold: HoldView| async move {
            let _working = Working::start(ledger, hold.name(), number);
            work(hold).await
        }));
        Replica { link, keeper, task }
    }

    /// Waits, and asserts how many partitions each working replica has, in ascending order.
    async fn assert_shares_after(&self, time: Duration, expected: &[usize]) {
        sleep(time).await;

        let mut shares = BTreeMap::<usize, usize>::new();
        let ledger = self.ledger.lock().unwrap();
        for replica in ledger.workers.values() {
            *shares.entry(*replica).or_default() += 1;
        }
        let mut shares: Vec<_> = shares.into_values().collect();
        shares.sort_unstable();
        let overlaps = ledger.overlaps;
        drop(ledger);

        assert_eq!(overlaps, 0, "two holders");
        assert_eq!(shares, expected);
    }

    fn take_starts(&self) -> usize {
        std::mem::take(&mut self.ledger.lock().unwrap().starts)
    }
}

#[test(paused, model = STORES)]
async fn partitions_are_spread_evenly_while_replicas_come_go_and_crash(store: Store) {
    let service = Service::on(store);
    let leaving = service.start();
    service.assert_shares_after(secs(5), &[48]).await;

    let crashing = service.start();
    let _staying = [service.start(), service.start()];
    service.assert_shares_after(secs(5), &[12; 4]).await;
    service.take_starts();

    // Only the newcomer's partitions move, and then none.
    let _newcomer = service.start();
    service.assert_shares_after(secs(10), &[9, 9, 10, 10, 10]).await;
    assert!(service.take_starts() <= 10);

    let report = soon("the shutdown", leaving.keeper.close()).await;
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    soon("the end of the loop", leaving.task).await.unwrap();
    service.assert_shares_after(secs(5), &[12; 4]).await;

    crashing.link.crash();
    service.assert_shares_after(AFTER_A_LEASE, &[16; 3]).await;
}

#[test(paused, model = STORES)]
async fn partitions_stay_through_a_short_outage_and_return_after_a_long_one(store: Store) {
    let service = Service::on(store);
    let _replicas = [service.start(), service.start()];
    service.assert_shares_after(secs(5), &[24; 2]).await;
    service.take_starts();

    let outage = service.fleet.network.on(Matcher::any()).black_hole();
    sleep(secs(4)).await;
    outage.remove();
    service.assert_shares_after(secs(5), &[24; 2]).await;
    assert_eq!(service.take_starts(), 0);

    let outage = service.fleet.network.on(Matcher::any()).black_hole();
    service.assert_shares_after(AFTER_A_LEASE, &[]).await;
    outage.remove();
    service.assert_shares_after(AFTER_A_LEASE, &[24; 2]).await;
}

#[test(paused)]
async fn a_partition_whose_work_fails_or_panics_is_started_again() {
    let service = Service::on(Store::Redis);
    let failures = Arc::new(Mutex::new(vec!["error", "panic"]));

    let _replica = service.start_with(async move |_| {
        let failure = failures.lock().unwrap().pop();
        match failure {
            Some("error") => Err(Error::Closed),
            // Unlike `panic!`, this does not report to the test runner.
            Some(_) => std::panic::resume_unwind(Box::new(())),
            None => pending().await,
        }
    });

    service.assert_shares_after(secs(5), &[48]).await;
    assert_eq!(service.take_starts(), 50);
}
