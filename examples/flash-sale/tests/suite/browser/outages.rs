//! What the page says when a server or the service fails, and after Stop.

use super::{DESK, cell, opened};
use crate::fixture::{SOON, on_redis, start, start_process, start_run};
use flash_sale::sale::TICKET;
use lockkeeper_testkit::browser::Browser;
use lockkeeper_testkit::{RedisServer, wait_until};
use serde_json::{Value, json};
use std::time::Duration;

fn endless_run() -> Value {
    json!({"stock": 90_000, "requests": 90_000, "concurrency": 8, "strategies": ["mutex", "fair"]})
}

async fn wait_for_text(browser: &Browser, selector: &str, text: &str) {
    wait_until(&format!("{selector} shows {text}"), SOON, async || {
        let seen = browser.text(selector).await;
        if seen.contains(text) { Ok(()) } else { Err(seen) }
    })
    .await;
}

#[test(long)]
async fn an_unreachable_lock_server_is_named_as_the_cause() {
    let redis = RedisServer::start();
    let service = start(|arguments| {
        arguments.stores = on_redis(&redis.url());
        arguments.wait = Duration::from_secs(1);
    })
    .await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    assert_eq!(start_run(service.address(), &endless_run()).await.status, 202);

    redis.kill();
    wait_for_text(&browser, "#link", "the lock server is unreachable").await;
    wait_for_text(&browser, "#failures", "The lock server is unavailable").await;

    // The server returns without the run's lock.
    redis.restart_empty();
    wait_for_text(&browser, "#link", "live").await;
    wait_for_text(&browser, "#error", "the run has lost its lock: ").await;
    wait_for_text(&browser, ".ticket.colour-mutex header", "stopped").await;
    service.stop().await;
}

#[test(long)]
async fn after_stop_the_page_has_the_count_of_the_database() {
    let service = start(|arguments| arguments.think = Duration::from_millis(400)).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    assert_eq!(start_run(service.address(), &endless_run()).await.status, 202);
    wait_for_text(&browser, "#served", "buyer").await;

    browser.click("#stop").await;
    wait_for_text(&browser, "#state", "Stopped").await;
    wait_until("the shop is empty", SOON, async || service.buyers() == 0).await;

    let books = service.stock().books(TICKET).await.expect("the books");
    assert_eq!(cell(&browser, "mutex", "sold").await, books.sold);
    wait_for_text(&browser, ".ticket.colour-mutex header", "stopped").await;
    wait_for_text(&browser, ".ticket.colour-fair header", "skipped").await;
    service.stop().await;
}

#[test(long)]
async fn a_frozen_or_crashed_service_leaves_no_run_that_seems_live() {
    let redis = RedisServer::start();
    let (mut process, address) = start_process(&["--locks", &redis.url()]).await;
    let Some(browser) = Browser::open(DESK).await else {
        return;
    };
    browser.visit(&format!("http://{address}/")).await;
    assert_eq!(start_run(address, &endless_run()).await.status, 202);
    wait_for_text(&browser, "#state", "Sale 1 of 2").await;

    process.freeze();
    wait_for_text(&browser, "#link", "stale").await;
    process.kill().expect("it runs");
    wait_for_text(&browser, "#link", "not connected").await;
    wait_for_text(&browser, "#state", "may have ended").await;

    // The next instance explains why it cannot start a run yet.
    let next = start(|arguments| arguments.stores = on_redis(&redis.url())).await;
    let refused = start_run(next.address(), &endless_run()).await;
    refused.assert_problem(409, "run-in-progress");
    assert!(refused.text.contains("crashed, the lock expires in"), "{refused:?}");
    next.stop().await;
}
