//! Requests that no lock keeps apart: purchases under different strategies, and resets of the stock.

use crate::fixture::{Answer, SOON, buy, on_redis, restock, start, start_run, wait_for_run_state};
use flash_sale::sale::{Strategy, TICKET};
use flash_sale::service::Service;
use flash_sale::stock::sqlite_url;
use lockkeeper_testkit::{RedisServer, wait_until};
use serde_json::json;
use std::assert_matches;
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinSet;

/// Two instances with one database and one lock server.
struct Fleet {
    instances: Vec<Service>,
    _redis: RedisServer,
    _folder: TempDir,
}

impl Fleet {
    async fn start() -> Self {
        let redis = RedisServer::start();
        let folder = tempfile::tempdir().expect("a folder");
        let database = sqlite_url(&folder.path().join("stock.db")).expect("text");

        let mut instances = Vec::new();
        for _ in 0..2 {
            let instance = start(|arguments| {
                arguments.stores = on_redis(&redis.url());
                arguments.stores.database = Some(database.clone());
                arguments.think = Duration::from_millis(5);
            });
            instances.push(instance.await);
        }
        Self {
            instances,
            _redis: redis,
            _folder: folder,
        }
    }

    /// Starts concurrent purchases, which take turns between the instances and between the strategies.
    fn buyers(&self, count: usize, strategies: &[Strategy]) -> JoinSet<Answer> {
        let addresses = self.instances.iter().map(Service::address).cycle();
        let purchases = addresses.zip(strategies.iter().cycle()).take(count);
        purchases.map(|(at, strategy)| buy(at, strategy.name())).collect()
    }

    async fn sold(&self) -> u64 {
        let books = self.instances[0].stock().books(TICKET).await.expect("the books");
        assert!(books.add_up(), "{books:?}");
        books.sold
    }

    async fn wait_for_a_sale(&self) {
        wait_until("a ticket is sold", SOON, async || self.sold().await > 0).await;
    }

    async fn stop(self) {
        for instance in self.instances {
            instance.stop().await;
        }
    }
}

fn protected() -> Vec<Strategy> {
    let all = Strategy::ALL.into_iter();
    all.filter(|strategy| strategy.prevents_overselling()).collect()
}

#[test(stores)]
async fn strategies_together_sell_each_ticket_once() {
    let fleet = Fleet::start().await;
    restock(fleet.instances[0].address(), 6).await;

    let answers = fleet.buyers(70, &protected()).join_all().await;
    assert_eq!(answers.iter().filter(|answer| answer.status == 200).count(), 6);
    assert_eq!(fleet.sold().await, 6);
    fleet.stop().await;
}

#[test(stores)]
async fn another_strategy_is_refused_until_a_reset() {
    let service = start(|_| {}).await;
    let at = service.address();
    assert_eq!(buy(at, "mutex").await.status, 200);

    for strategy in Strategy::ALL.into_iter().filter(|other| *other != Strategy::Mutex) {
        let refused = buy(at, strategy.name()).await;
        refused.assert_problem(422, "other-strategy");
        assert!(refused.text.contains("strategy=mutex"), "{refused:?}");
    }

    restock(at, 1).await;
    assert_eq!(buy(at, "fair").await.status, 200);
    service.stop().await;
}

#[test(stores)]
async fn no_holder_overwrites_a_reset() {
    let fleet = Fleet::start().await;
    for strategy in protected() {
        restock(fleet.instances[0].address(), 100).await;
        let buyers = fleet.buyers(20, &[strategy]);
        fleet.wait_for_a_sale().await;
        restock(fleet.instances[1].address(), 3).await;

        for answer in buyers.join_all().await {
            assert_matches!(answer.status, 200 | 409, "{answer:?}");
        }
        assert!(fleet.sold().await <= 3, "{strategy:?}");
    }
    fleet.stop().await;
}

#[test(stores)]
async fn a_run_keeps_its_stock_from_other_buyers() {
    let fleet = Fleet::start().await;
    let at = fleet.instances[0].address();
    let buyers = fleet.buyers(60, &[Strategy::Mutex]);
    fleet.wait_for_a_sale().await;

    let order = json!({"stock": 5, "requests": 10, "concurrency": 2, "strategies": ["fair"]});
    assert_eq!(start_run(at, &order).await.status, 202);
    let run = wait_for_run_state(at, "done").await;
    buyers.join_all().await;

    assert_eq!(run["laps"][0]["figures"]["bought"], 5, "{run}");
    assert_eq!(fleet.sold().await, 5);
    fleet.stop().await;
}

#[test(timed)]
async fn a_reset_waits_for_another_one() {
    let service = start(|_| {}).await;
    let other = service.keeper().mutex("lock:sale:run").lock().await.expect("the lock");

    let at = service.address();
    let releasing = async {
        wait_until("the reset finds the lock busy", SOON, async || {
            service.keeper().stats().busy > 0
        })
        .await;
        other.unlock().await.expect("held");
    };
    tokio::join!(restock(at, 3), releasing);
    service.stop().await;
}
