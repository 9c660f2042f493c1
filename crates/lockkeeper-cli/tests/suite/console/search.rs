//! The page's search boxes and filters.

use super::dialog::fill_in;
use super::fixture::{Console, JAVA, JAVA_SHOWN, TIMEOUT, execute, holder};
use super::page::{DESK, ESCAPE, SMALL_PHONE, open_browser, property, row, visit, wait_for_text};
use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::browser::{Browser, Window};
use lockkeeper_testkit::{RedisServer, wait_until};
use serde_json::json;
use std::time::Duration;

async fn search(browser: &Browser, selector: &str, text: &str) {
    browser.fill(selector, text).await;
    browser.click("#filter button").await;
}

async fn wait_for_names(browser: &Browser, names: &[&str]) {
    let script = "return [...document.querySelectorAll('tbody')].map((body) => body.dataset.name)";
    wait_until(&format!("the rows are {names:?}"), TIMEOUT, async || {
        let shown = browser.run(script).await;
        if shown == json!(names) { Ok(()) } else { Err(shown) }
    })
    .await;
}

#[test(long, multi_thread)]
async fn a_name_is_found_in_any_case_and_as_the_page_shows_it() {
    let server = RedisServer::start();
    let odd = ["a  b ", "a\u{a0}b", "a\u{2423}b", "a\\u{41}b"];
    for name in ["Invoice:ACME", "lock:order:1", "Счёт", "lock:οδος", "lock:x*y"]
        .iter()
        .chain(&odd)
    {
        execute(&server, &["HSET", name, JAVA, "1"]).await;
    }
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    let placeholder = property(&browser, "#pattern", "placeholder").await;
    let example = placeholder.as_str().and_then(|text| text.rsplit(' ').next());
    let mut searches = vec![
        ("acme".to_owned(), "Invoice:ACME"),
        (example.expect("an example").to_owned(), "lock:order:1"),
        ("сЧЁТ".to_owned(), "Счёт"),
        ("ΟΔΟΣ".to_owned(), "lock:οδος"),
        ("x*y".to_owned(), "lock:x*y"),
    ];
    for name in odd {
        let script = format!(
            "return [...document.querySelectorAll('tbody')].find((body) => body.dataset.name === {})
                .querySelector('.name').textContent",
            json!(name)
        );
        searches.push((browser.run(&script).await.as_str().expect("text").to_owned(), name));
    }

    for (text, name) in searches {
        search(&browser, "#pattern", &text).await;
        wait_for_names(&browser, &[name]).await;
    }
}

#[test(long, multi_thread)]
async fn a_holder_is_found_in_any_case_and_as_the_page_shows_it() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "java", JAVA, "1"]).await;
    let _holder = holder(&server, &[], "shell").await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    // The whole owner id is a secret, which a search must not confirm.
    for (text, names) in [("SH ON", &["shell"][..]), (JAVA_SHOWN, &["java"]), (JAVA, &[])] {
        search(&browser, "#holder", text).await;
        wait_for_names(&browser, names).await;
    }
}

#[test(long, multi_thread)]
async fn the_boxes_agree_with_the_list_after_a_reload_and_after_escape() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "order:1", JAVA, "1"]).await;
    let _order = holder(&server, &[], "order:2").await;
    let _report = holder(&server, &[], "report").await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    browser.fill("#holder", "sh on").await;
    search(&browser, "#pattern", "order").await;
    wait_for_names(&browser, &["order:2"]).await;

    let url = browser.run("return location.href").await;
    visit(&browser, url.as_str().expect("text")).await;
    wait_for_names(&browser, &["order:2"]).await;

    for (selector, text, names) in [
        ("#pattern", "order", &["order:2", "report"][..]),
        ("#holder", "sh on", &["order:1", "order:2", "report"]),
    ] {
        assert_eq!(property(&browser, selector, "value").await, text);
        browser.click(selector).await;
        browser.press(ESCAPE).await;
        wait_for_names(&browser, names).await;
    }
}

/// Runs a job that is due every 400 days.
async fn run_job(keeper: &Keeper, name: &str, result: Result<(), Error>) {
    let job = keeper.job(name).once_per(Duration::from_hours(400 * 24));
    let should_succeed = result.is_ok();
    assert_eq!(job.run(async |_| result).await.is_ok(), should_succeed);
}

#[test(long, multi_thread)]
async fn an_alarm_lists_only_the_locks_that_it_counts() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    run_job(&keeper, "report", Err(Error::Closed)).await;
    drop(holder(&server, &["--lease", "10m"], "crashed").await);
    let guard = keeper.mutex("draft").lock().await.unwrap();
    let note = "failed, not connected, not renewed";
    guard.detach_with_note(Duration::from_mins(10), note).await.unwrap();

    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    for (alarm, name) in [("#failed", "report"), ("#disconnected", "crashed")] {
        wait_for_text(&browser, alarm, "1 ").await;
        browser.click(alarm).await;
        wait_for_names(&browser, &[name]).await;
    }
    for (text, names) in [
        ("Not renewed", &[][..]),
        ("failed,", &["draft"]),
        ("1 failed", &["report"]),
    ] {
        search(&browser, "#holder", text).await;
        wait_for_names(&browser, names).await;
    }
}

#[test(long, multi_thread)]
async fn a_job_stays_among_the_jobs_while_it_runs_and_can_be_freed() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    run_job(&keeper, "idle", Ok(())).await;
    run_job(&keeper, "marked", Ok(())).await;
    run_job(&keeper, "retried", Err(Error::Closed)).await;
    let _next_run = keeper.mutex("marked").lock().await.unwrap();
    let _retry = holder(&server, &["--once-per", "400d"], "retried").await;
    let _no_job = keeper.mutex("orders").lock().await.unwrap();

    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    browser.click("#kinds [value=job]").await;
    wait_for_names(&browser, &["idle", "marked", "retried"]).await;
    assert_eq!(browser.text("#kinds [value=job] + span small").await, "3");
    assert_eq!(browser.text(&format!("{} .kind", row("marked"))).await, "job");

    fill_in(&browser, "marked", "it hangs", &console.token).await;
    browser.click("#unlock-go").await;
    wait_for_text(&browser, "#notice", "Freed marked").await;
}

#[test(long, multi_thread)]
async fn the_label_of_failed_tries_stays_in_its_cell() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    run_job(&keeper, "report", Err(Error::Closed)).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    wait_for_text(&browser, ".holder .alarm", "1 failed try").await;

    // The columns are narrowest just before the table turns into a list.
    for width in [SMALL_PHONE.width, 1_000] {
        browser.emulate(Window { width, ..SMALL_PHONE }).await;
        let fits = "const right = (selector) => document.querySelector(selector).getBoundingClientRect().right;
            return right('.holder .alarm') <= Math.min(right('td.holder'), right('#locks'))";
        assert_eq!(browser.run(fits).await, true, "{width}");
    }
}
