//! A run beside other instances and other tabs.

use super::{DESK, choose, endless_run, opened, wait_for_end_of_run, wait_for_text};
use crate::fixture::{SOON, ask, restock, start, start_run};
use flash_sale::arguments::StoreArguments;
use flash_sale::stock::sqlite_url;
use lockkeeper_testkit::{RedisServer, wait_until};
use serde_json::json;

#[test(long)]
async fn a_reset_on_another_instance_does_not_distort_a_run() {
    let redis = RedisServer::start();
    let folder = tempfile::tempdir().expect("a folder");
    let database = sqlite_url(&folder.path().join("stock.db")).expect("text");
    let instance = async |locks: Option<String>| {
        let stores = StoreArguments {
            locks,
            database: Some(database.clone()),
        };
        start(|arguments| arguments.stores = stores).await
    };
    let service = instance(Some(redis.url())).await;
    let peer = instance(Some(redis.url())).await;
    let stranger = instance(None).await;

    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    assert_eq!(start_run(service.address(), &endless_run()).await.status, 202);
    wait_for_text(&browser, "#legend", "mutex").await;

    let refused = ask(peer.address(), "PUT", "/api/v1/stock", Some(&json!({"left": 7}))).await;
    refused.assert_problem(409, "run-in-progress");

    // The peer's page cannot tell when the run ends, so it says when its own was refused.
    let other = opened(DESK, &peer).await.expect("a browser");
    other.click("#start").await;
    wait_for_text(&other, "#error", "A run is in progress").await;
    wait_for_text(&other, "#error", "Not started at ").await;

    // An instance with other locks cannot know of the run, which then ends with its last true figures.
    restock(stranger.address(), 7).await;
    wait_for_text(&browser, "#error", "the stock was reset").await;
    wait_for_text(&browser, ".ticket.colour-mutex .big", "of 90,000 tickets").await;

    for instance in [service, peer, stranger] {
        instance.stop().await;
    }
}

#[test(long)]
async fn many_pages_do_not_block_a_start() {
    let service = start(|_| {}).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };

    // A browser shares six connections between its tabs.
    browser
        .run("window.others = [1, 2, 3, 4, 5, 6].map(() => window.open('/', '_blank', 'popup'))")
        .await;
    let all_live = "return others.every((other) => other.document.querySelector('#link')?.textContent === 'live')";
    wait_until("seven live pages", SOON, async || browser.run(all_live).await == true).await;

    choose(&browser, &["mutex"]).await;
    browser.fill("#requests", "3").await;
    browser.click("#start").await;
    wait_for_end_of_run(&browser).await;
    service.stop().await;
}

#[test(long)]
async fn a_tab_that_has_started_a_sale_follows_the_next_tabs_order() {
    let service = start(|_| {}).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    choose(&browser, &["mutex"]).await;
    browser.fill("#stock", "30").await;
    browser.fill("#requests", "29").await;
    browser.click("#start").await;
    wait_for_end_of_run(&browser).await;
    wait_for_text(&browser, ".verdict", "none sold twice, 1 left").await;

    let order = json!({"stock": 7, "requests": 8, "concurrency": 1, "strategies": ["fair"]});
    assert_eq!(start_run(service.address(), &order).await.status, 202);

    wait_for_text(&browser, "#ordered", "7 tickets").await;
    assert_eq!(browser.run("return document.querySelector('#stock').value").await, "7");
    service.stop().await;
}
