//! The database hangs while a buyer holds the lock.

use crate::fixture::{SOON, ask, block_writes, buy, on_redis, restock, start};
use flash_sale::service::Service;
use flash_sale::stock::sqlite_url;
use lockkeeper_testkit::{RedisServer, wait_until};
use sqlx::Connection;
use std::time::Duration;

async fn is_held(service: &Service, strategy: &str) -> bool {
    let name = format!("lock:ticket:{strategy}");
    service.keeper().inspect(name).await.expect("an answer").is_held()
}

#[test(long)]
async fn a_hung_sale_releases_the_lock() {
    let redis = RedisServer::start();
    let folder = tempfile::tempdir().expect("a folder");
    let database = sqlite_url(&folder.path().join("stock.db")).expect("text");
    let service = start(|arguments| {
        arguments.stores = on_redis(&redis.url());
        arguments.stores.database = Some(database.clone());
        arguments.max_hold = Duration::from_millis(300);
    })
    .await;

    for strategy in ["mutex", "fenced", "read-write", "semaphore"] {
        restock(service.address(), 10).await;

        // The sale hangs in the database until `max_hold` ends its hold.
        let writer = block_writes(&database).await;
        buy(service.address(), strategy)
            .await
            .assert_problem(503, "sale-timeout");
        wait_until("the lock is free", SOON, async || !is_held(&service, strategy).await).await;

        writer.close().await.expect("closed");
        wait_until("the sale goes on", SOON, async || {
            let answer = buy(service.address(), strategy).await;
            if answer.status == 200 { Ok(()) } else { Err(answer) }
        })
        .await;

        let stock = ask(service.address(), "GET", "/api/v1/stock", None).await.json();
        assert_eq!(stock["oversold"], 0, "{stock}");
        assert_eq!(stock["lost_updates"], 0, "{stock}");
    }

    service.stop().await;
}

#[test(long)]
async fn a_hung_sale_does_not_block_shutdown() {
    let folder = tempfile::tempdir().expect("a folder");
    let database = sqlite_url(&folder.path().join("stock.db")).expect("text");
    let service = start(|arguments| {
        arguments.stores.database = Some(database.clone());
        arguments.grace = Duration::from_millis(200);
    })
    .await;
    let _writer = block_writes(&database).await;

    // The client disconnects, so only the task that holds the lock remains.
    let at = service.address();
    let buyer = tokio::spawn(async move { buy(at, "mutex").await });
    wait_until("the buyer holds the lock", SOON, async || {
        is_held(&service, "mutex").await
    })
    .await;
    buyer.abort();
    assert!(buyer.await.expect_err("it was aborted").is_cancelled());

    let report = tokio::time::timeout(SOON, service.stop()).await.expect("it stops");
    assert_eq!(report.unconfirmed, Vec::<String>::new());
}
