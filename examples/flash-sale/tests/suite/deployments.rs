//! Runs the sale on every kind of deployment. Most tests use two instances that share the locks and a database.

use crate::fixture::{SOON, ask, buy, current_run, on_redis, restock, start, start_run, wait_for_run_state};
use crate::sales::{assert_sold_out, sell};
use flash_sale::arguments::StoreArguments;
use flash_sale::deployment::Deployment;
use flash_sale::sale::{Strategy, TICKET};
use flash_sale::service::Service;
use lockkeeper_testkit::{PostgresServer, RedisCluster, RedisServer, ReplicatedGroup, independent_masters, wait_until};
use serde_json::json;

/// Sells out with the locks at `url`, and the stock in SQLite.
async fn assert_sells_each_ticket_once(url: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    let stores = StoreArguments {
        database: Some(flash_sale::stock::sqlite_url(&folder.path().join("stock.db")).expect("text")),
        ..on_redis(url)
    };
    assert_sells_out(&stores, Deployment::of_url(Some(url))).await;
}

/// Sells out under each supported strategy, alternating between both instances.
async fn assert_sells_out(stores: &StoreArguments, deployment: Deployment) {
    let mut instances = Vec::new();
    for _ in 0..2 {
        instances.push(start(|arguments| arguments.stores = stores.clone()).await);
    }
    let targets: Vec<_> = instances.iter().map(Service::address).collect();

    for target in &targets {
        assert_eq!(ask(*target, "GET", "/health/ready", None).await.status, 204);
    }
    let run = current_run(targets[0]).await;
    assert_eq!(run["engine"], deployment.name());

    for strategy in Strategy::ALL {
        if strategy.prevents_overselling() && deployment.supports(strategy) {
            let sale = sell(targets.clone(), &instances[0], strategy).await;
            assert_sold_out(&sale);
        }
    }

    // The coupons work too. Each id has 100 of them.
    let coupon = ask(targets[1], "GET", "/api/v1/coupon/add?coupon_id=7", None).await;
    assert_eq!(coupon.status, 200, "{coupon:?}");
    assert_eq!(coupon.json()["left"], 99, "{coupon:?}");

    for instance in instances {
        assert_eq!(instance.stop().await.unconfirmed, Vec::<String>::new());
    }
}

#[test(stores)]
async fn one_server() {
    let redis = RedisServer::start();
    assert_sells_each_ticket_once(&redis.url()).await;

    // The semaphore's counter and the fenced token stay. A yield record may stay for some minutes.
    let kept = redis.keys().await;
    let may_stay = |key: &String| {
        ["yield", "redisson_lock_token", "lock:ticket:semaphore"]
            .iter()
            .any(|part| key.contains(part))
    };
    assert!(kept.iter().all(may_stay), "{kept:?}");
}

#[test(long)]
async fn one_postgres_for_both_stock_and_locks() {
    let server = PostgresServer::start().await;
    let stores = StoreArguments {
        database: Some(server.url()),
        locks: None,
    };
    assert_sells_out(&stores, Deployment::Postgres).await;
}

#[test(long)]
async fn sentinel() {
    let group = ReplicatedGroup::start().await;
    assert_sells_each_ticket_once(&group.url()).await;
}

#[test(long)]
async fn cluster() {
    let cluster = RedisCluster::start(3, false).await;
    assert_sells_each_ticket_once(&cluster.url()).await;
}

#[test(long)]
async fn a_quorum_whole_and_without_one_of_its_masters() {
    let (masters, url) = independent_masters(3);
    assert_sells_each_ticket_once(&url).await;

    masters[1].kill();
    assert_sells_each_ticket_once(&url).await;
}

/// The service continues on the new master, and sells no ticket twice during the failover.
#[test(long)]
async fn a_sale_goes_on_after_a_failover() {
    let group = ReplicatedGroup::start().await;
    let service = start(|arguments| arguments.stores = on_redis(&group.url())).await;
    restock(service.address(), 1_000).await;
    assert_eq!(buy(service.address(), "fenced").await.status, 200);

    group.nodes()[0].kill();
    group.wait_for_master_other_than(0).await;

    wait_until("the sale goes on", SOON, async || {
        let answer = buy(service.address(), "fenced").await;
        match answer.status {
            200 => Ok(()),
            503 => Err(answer),
            _ => panic!("{answer:?}"),
        }
    })
    .await;

    assert!(service.stock().books(TICKET).await.expect("the books").add_up());
    service.stop().await;
}

#[test(stores)]
async fn a_quorum_rejects_unsupported_strategies_with_a_reason() {
    let (_masters, url) = independent_masters(3);
    let service = start(|arguments| arguments.stores = on_redis(&url)).await;
    let at = service.address();
    restock(at, 10).await;

    // A purchase with an unsupported strategy is rejected, and so is a run that includes it.
    let unsupported = ["read-write", "fair", "semaphore"];
    for strategy in unsupported {
        let answer = buy(at, strategy).await;
        answer.assert_problem(422, "strategy-unsupported");
        assert_eq!(answer.retry_after, None, "it will be no different later");
        let detail = answer.json()["detail"].to_string();
        assert!(detail.contains("is not supported on this deployment: "), "{detail}");

        let order = json!({"stock": 5, "requests": 5, "concurrency": 2, "strategies": ["mutex", strategy]});
        let answer = start_run(at, &order).await;
        answer.assert_problem(422, "strategy-unsupported");
        let detail = answer.json()["detail"].to_string();
        assert!(detail.contains("a quorum supports only mutexes"), "{detail}");
        assert!(detail.contains(strategy), "{detail}");
    }

    // No run has started, and nothing was sold.
    let run = current_run(at).await;
    assert_eq!(run["state"], "idle");
    assert_eq!(run["unsupported"], json!(unsupported));
    let books = service.stock().books(TICKET).await.expect("the books");
    assert_eq!(books.sold, 0, "nothing of it was sold");
    assert_eq!(books.left, 10, "nothing of it was sold");
    assert_eq!(service.buyers(), 0);

    // A run with the supported strategies sells out in each lap.
    let supported = ["optimistic", "spin", "mutex", "fenced"];
    let order = json!({"stock": 20, "requests": 30, "concurrency": 4, "strategies": supported});
    let started = start_run(at, &order).await;
    assert_eq!(started.status, 202, "{started:?}");
    let run = wait_for_run_state(at, "done").await;

    for lap in run["laps"].as_array().expect("laps") {
        assert_eq!(lap["figures"]["sold"], 20);
        assert_eq!(lap["figures"]["failed"], 0);
    }

    service.stop().await;
}
