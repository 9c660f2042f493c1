//! What the page says when a server or the service fails, and after Stop.

use super::{DESK, cell, choose, endless_run, opened, wait_for_end_of_run, wait_for_text};
use crate::fixture::{SOON, block_writes, on_redis, program, serve, start, start_process, start_run};
use flash_sale::sale::TICKET;
use flash_sale::stock::sqlite_url;
use lockkeeper_testkit::browser::Browser;
use lockkeeper_testkit::{PostgresServer, RedisServer, independent_masters, wait_until};
use serde_json::json;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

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

    // The error belongs to that run, and this page does not start the next one.
    let order = json!({"stock": 1, "requests": 1, "concurrency": 1, "strategies": ["none"]});
    wait_until("another run starts", SOON, async || {
        start_run(service.address(), &order).await.status == 202
    })
    .await;
    wait_for_end_of_run(&browser).await;
    assert_eq!(browser.text("#error").await, "");
    service.stop().await;
}

#[test(long)]
async fn a_restarted_service_leaves_nothing_of_the_old_one_on_the_page() {
    let (_masters, url) = independent_masters(3);
    let service = start(|arguments| arguments.stores = on_redis(&url)).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };

    let address = service.address();
    service.stop().await;
    wait_for_text(&browser, "#link", "not connected").await;
    browser.click("#start").await;
    wait_for_text(&browser, "#error", "does not answer").await;

    // Unlike the quorum, the embedded engine supports every strategy.
    let service = start(|arguments| arguments.listen = address).await;
    wait_for_text(&browser, "#engine", "embedded").await;
    assert_eq!(browser.text("#error").await, "");
    let disabled = browser.run("return document.querySelectorAll('input:disabled').length");
    assert_eq!(disabled.await, 0);
    service.stop().await;
}

#[test(long)]
async fn after_a_lost_lock_the_page_has_the_count_of_the_database() {
    let redis = RedisServer::start();
    let service = start(|arguments| arguments.stores = on_redis(&redis.url())).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };

    // These sales need no lock, so they go on until the very moment at which the run loses its own.
    let order = json!({"stock": 90_000, "requests": 90_000, "concurrency": 8, "strategies": ["optimistic"]});
    assert_eq!(start_run(service.address(), &order).await.status, 202);
    wait_for_text(&browser, "#legend", "optimistic").await;
    redis.kill();
    redis.restart_empty();
    wait_for_text(&browser, "#error", "the run has lost its lock: ").await;
    wait_until("the shop is empty", SOON, async || service.buyers() == 0).await;

    let books = service.stock().books(TICKET).await.expect("the books");
    assert_eq!(cell(&browser, "optimistic", "sold").await, books.sold);
    let tip = browser.run("return document.querySelector('#chart-sold .tip').textContent.replaceAll(',', '')");
    assert_eq!(tip.await, format!("optimistic: {}", books.sold));
    service.stop().await;
}

/// Lets 1,000 buyers at once buy from a service that was started after `ulimit`, and checks that none of them fails.
/// Returns how the page describes the order, or `None` if no browser is installed.
async fn sell_to_a_crowd(ulimit: &str) -> Option<String> {
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!("{ulimit} && exec \"$0\" \"$@\"")]);
    limited.arg(program().get_program()).stderr(Stdio::null());
    limited.args(["--wait", "1m", "--request-timeout", "2m"]);
    let (_process, address) = serve(limited).await;
    let browser = Browser::open(DESK).await?;
    browser.visit(&format!("http://{address}/")).await;
    wait_for_text(&browser, "#link", "live").await;
    record_link(&browser).await;

    choose(&browser, &["mutex", "read-write"]).await;
    browser.fill("#stock", "100").await;
    browser.fill("#requests", "1300").await;
    browser.fill("#concurrency", "1000").await;
    browser.click("#start").await;

    wait_for_end_of_run(&browser).await;
    assert_eq!(browser.text("#failures").await, "");
    assert_eq!(cell(&browser, "read-write", "sold").await, 100);
    assert_nothing_was_called_unreachable(&browser).await;
    Some(browser.text("#ordered").await)
}

/// Records all that the page says about its connection from now on.
async fn record_link(browser: &Browser) {
    let script = "const link = document.querySelector('#link');
        window.said = new Set();
        new MutationObserver(() => said.add(link.textContent)).observe(link, { childList: true });";
    browser.run(script).await;
}

async fn assert_nothing_was_called_unreachable(browser: &Browser) {
    let said = browser.run("return [...said]").await.to_string();
    assert!(said.contains("live") && !said.contains("unreachable"), "{said}");
}

#[test(long)]
async fn a_locked_database_is_blamed_for_no_more_than_its_delay() {
    let folder = tempfile::tempdir().expect("a folder");
    let database = sqlite_url(&folder.path().join("stock.db")).expect("text");
    let service = start(|arguments| {
        arguments.stores.database = Some(database.clone());
        arguments.max_hold = Duration::from_millis(500);
        arguments.wait = Duration::from_secs(1);
    })
    .await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    record_link(&browser).await;
    assert_eq!(start_run(service.address(), &endless_run()).await.status, 202);
    wait_for_text(&browser, "#legend", "mutex").await;

    let writer = block_writes(&database).await;
    wait_for_text(&browser, "#failures", "The database took too long").await;
    wait_for_text(&browser, "#failures", "Timed out waiting for the lock").await;

    let failures = browser.text("#failures").await;
    assert!(!failures.contains("lost"), "{failures}");
    assert_eq!(
        failures.lines().count(),
        failures.matches(" failed.").count(),
        "{failures}"
    );
    assert_nothing_was_called_unreachable(&browser).await;
    drop(writer);
    service.stop().await;
}

#[test(long)]
async fn a_soft_limit_on_open_files_does_not_limit_a_run() {
    if let Some(ordered) = sell_to_a_crowd("ulimit -S -n 256").await {
        assert!(ordered.ends_with("1,000 at once."), "{ordered}");
    }
}

#[test(long)]
async fn under_a_hard_limit_on_open_files_a_run_has_fewer_buyers_and_says_why() {
    if let Some(ordered) = sell_to_a_crowd("ulimit -n 256").await {
        assert!(ordered.contains("ulimit -n"), "{ordered}");
    }
}

#[test(long)]
async fn a_count_that_the_database_has_cut_short_is_not_shown_as_final() {
    let database = PostgresServer::start().await;
    let redis = RedisServer::start();
    let service = start(|arguments| {
        arguments.stores = on_redis(&redis.url());
        arguments.stores.database = Some(database.url());
    })
    .await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    assert_eq!(start_run(service.address(), &endless_run()).await.status, 202);
    wait_for_text(&browser, "#legend", "mutex").await;

    database.freeze();
    browser.click("#stop").await;
    wait_for_text(&browser, "#state", "Stopping").await;
    database.kill();

    wait_for_text(&browser, ".ticket.colour-mutex header", "count incomplete").await;
    wait_for_text(&browser, "tr[data-strategy=mutex] td[data-column=oversold]", "≥ 0").await;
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

#[test(long)]
async fn a_stop_during_an_outage_names_the_cause_and_ends_soon() {
    let redis = RedisServer::start();
    let service = start(|arguments| arguments.stores = on_redis(&redis.url())).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    assert_eq!(start_run(service.address(), &endless_run()).await.status, 202);
    wait_for_text(&browser, "#legend", "mutex").await;
    redis.kill();
    wait_for_text(&browser, "#state", "the lock server is unreachable").await;

    let began = Instant::now();
    browser.click("#stop").await;

    wait_for_text(&browser, "#state", "Stopped").await;
    assert!(began.elapsed() < Duration::from_secs(14), "{:?}", began.elapsed());
    service.stop().await;
}

#[test(long)]
async fn a_database_that_is_locked_before_a_run_is_named_as_the_cause() {
    let folder = tempfile::tempdir().expect("a folder");
    let database = sqlite_url(&folder.path().join("stock.db")).expect("text");
    let service = start(|arguments| arguments.stores.database = Some(database.clone())).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    let writer = block_writes(&database).await;

    browser.click("#start").await;

    wait_for_text(&browser, "#error", "the database is locked").await;
    drop(writer);
    service.stop().await;
}

#[test(long)]
async fn a_database_that_is_locked_during_a_sale_is_named_in_its_result() {
    let folder = tempfile::tempdir().expect("a folder");
    let database = sqlite_url(&folder.path().join("stock.db")).expect("text");
    let service = start(|arguments| arguments.stores.database = Some(database.clone())).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    assert_eq!(start_run(service.address(), &endless_run()).await.status, 202);
    wait_for_text(&browser, "#legend", "mutex").await;

    let writer = block_writes(&database).await;
    wait_for_text(&browser, "#failures", "The database").await;
    drop(writer);
    browser.click("#stop").await;
    wait_for_text(&browser, "#state", "Stopped").await;

    let failures = browser.text("#failures").await;
    assert!(failures.contains("The database is locked"), "{failures}");
    service.stop().await;
}

#[test(long)]
async fn buyers_that_wait_for_a_connection_do_not_make_the_database_look_locked() {
    let service = start(|_| {}).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    record_link(&browser).await;

    let order = json!({"stock": 400, "requests": 1_000, "concurrency": 1_000, "strategies": ["optimistic"]});
    assert_eq!(start_run(service.address(), &order).await.status, 202);
    wait_for_end_of_run(&browser).await;

    let said = browser.run("return [...said]").await.to_string() + &browser.text("#failures").await;
    assert!(said.contains("live") && !said.contains("locked"), "{said}");
    service.stop().await;
}
