//! The sale under each strategy, over HTTP, with the counts checked in the database. Also the service's own load runs.

use crate::fixture::{SOON, ask, on_redis, restock, start, start_run, wait_for_run_state};
use flash_sale::load::{Figures, Load, Tally, send};
use flash_sale::sale::{Strategy, TICKET};
use flash_sale::service::Service;
use lockkeeper_testkit::{RedisServer, wait_until};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

const STOCK: u64 = 40;
const REQUESTS: u64 = 70;

/// Restocks, sends more purchases than there are tickets to `targets`, and reads the books through `service`.
pub(crate) async fn sell(targets: Vec<SocketAddr>, service: &Service, strategy: Strategy) -> Figures {
    restock(targets[0], STOCK).await;

    let tally = Arc::new(Tally::begin());
    let load = Load {
        targets,
        strategy,
        requests: REQUESTS,
        concurrency: 16,
    };
    send(load, &tally, &CancellationToken::new()).await;

    let books = service.stock().books(TICKET).await.expect("the books");
    tally.figures(strategy, REQUESTS, books)
}

/// Asserts that every request got a response, each ticket was sold once, and every sale is recorded.
#[track_caller]
pub(crate) fn assert_sold_out(sale: &Figures) {
    assert_eq!(sale.books.oversold, 0, "two holders sold one ticket: {sale:?}");
    assert_eq!(sale.bought, STOCK, "{sale:?}");
    assert_eq!(sale.sold_out, REQUESTS - STOCK, "{sale:?}");
    assert_eq!(sale.books.sold, STOCK, "{sale:?}");
    assert_eq!(sale.books.left, 0, "{sale:?}");
    assert!(!sale.broke_a_promise(), "{sale:?}");
    assert_eq!(sale.failed, 0, "{sale:?}");
    assert!(sale.wait.p50 <= sale.wait.max, "{sale:?}");
}

#[test(stores)]
async fn without_protection_tickets_are_sold_twice() {
    let service = start(|arguments| arguments.think = std::time::Duration::from_millis(5)).await;
    let sale = sell(vec![service.address()], &service, Strategy::None).await;

    assert!(sale.books.lost_updates > 0, "{sale:?}");
    assert!(sale.bought > STOCK, "{sale:?}");
    assert_eq!(sale.books.sold, sale.bought, "{sale:?}");
    assert_eq!(sale.books.oversold, sale.bought - STOCK);

    service.stop().await;
}

#[test(stores)]
async fn every_other_strategy_sells_each_ticket_once() {
    let service = start(|_| {}).await;

    for strategy in Strategy::ALL
        .into_iter()
        .filter(|strategy| strategy.prevents_overselling())
    {
        assert_sold_out(&sell(vec![service.address()], &service, strategy).await);
        assert_eq!(service.buyers(), 0);
    }

    assert_eq!(service.stop().await.unconfirmed, Vec::<String>::new());
}

#[test(stores)]
async fn a_finished_run_reports_the_database_totals() {
    let service = start(|_| {}).await;
    let at = service.address();

    // Each lap has twice as many requests as tickets, so 30 buy and 30 find the sale sold out.
    let order = json!({"stock": 30, "requests": 60, "concurrency": 8, "strategies": ["mutex", "fenced"]});
    let started = start_run(at, &order).await;
    assert_eq!(started.status, 202, "{started:?}");
    assert_eq!(started.json()["state"], "running", "{started:?}");
    assert_eq!(started.headers["location"], "/api/v1/runs/current");

    let run = wait_for_run_state(at, "done").await;
    assert_eq!(run["id"], started.json()["id"]);

    for (lap, strategy) in run["laps"].as_array().expect("laps").iter().zip(["mutex", "fenced"]) {
        let figures = &lap["figures"];
        assert_eq!(figures["strategy"], strategy);
        assert_eq!(lap["state"], "done");
        assert_eq!(figures["sold"], 30);
        assert_eq!(figures["sold_out"], 30);
        assert_eq!(figures["left"], 0);

        let curve = lap["curve"].as_array().expect("a curve");
        assert_eq!(curve.last().expect("a point")["sold"], 30);
    }

    let books = service.stock().books(TICKET).await.expect("the books");
    assert_eq!(books.sold, 30);
    assert_eq!(books.left, 0);

    service.stop().await;
}

#[test(stores)]
async fn one_run_at_a_time_over_all_instances_and_it_can_be_stopped() {
    let redis = RedisServer::start();
    let first = start(|arguments| arguments.stores = on_redis(&redis.url())).await;
    let second = start(|arguments| arguments.stores = on_redis(&redis.url())).await;

    // The largest allowed run lasts until the test stops it.
    let order = json!({"stock": 100_000, "requests": 200_000, "concurrency": 8, "strategies": ["mutex"]});
    assert_eq!(start_run(first.address(), &order).await.status, 202);

    // Meanwhile neither instance starts another run, and the stock cannot be reset.
    for at in [first.address(), second.address()] {
        start_run(at, &order).await.assert_problem(409, "run-in-progress");
        let put = ask(at, "PUT", "/api/v1/stock", Some(&json!({"left": 1}))).await;
        put.assert_problem(409, "run-in-progress");
    }

    let stopping = ask(first.address(), "DELETE", "/api/v1/runs/current", None).await;
    assert_eq!(stopping.status, 202);
    wait_for_run_state(first.address(), "stopped").await;

    let small = json!({"stock": 1, "requests": 1, "concurrency": 1, "strategies": ["mutex"]});
    wait_until("another may begin", SOON, async || {
        start_run(second.address(), &small).await.status == 202
    })
    .await;

    first.stop().await;
    second.stop().await;
}

#[test(stores)]
async fn runs_can_be_switched_off() {
    let service = start(|arguments| arguments.runs = Some(false)).await;
    let order = json!({"stock": 1, "requests": 1, "concurrency": 1, "strategies": ["mutex"]});

    let rejected = start_run(service.address(), &order).await;
    rejected.assert_problem(403, "runs-off");

    service.stop().await;
}
