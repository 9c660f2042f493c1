//! Turning the pages of a long list in the browser.

use super::fixture::{Console, JAVA, execute};
use super::page::{DESK, open_browser, property, visit, wait_for_text};
use lockkeeper_testkit::RedisServer;
use lockkeeper_testkit::browser::{Browser, Window};

async fn server_with_three_pages() -> RedisServer {
    let server = RedisServer::start();
    let fill = "for n = 100, 249 do redis.call('HSET', 'order:' .. n, ARGV[1], 1) end";
    execute(&server, &["EVAL", fill, "0", JAVA]).await;
    server
}

/// Whether an element is in the window, and no other one covers it.
async fn is_in_view(browser: &Browser, selector: &str) -> bool {
    let script = format!(
        "const element = document.querySelector('{selector}');
        const {{ x, y, width, height }} = element.getBoundingClientRect();
        return element.contains(document.elementFromPoint(x + width / 2, y + height / 2))"
    );
    browser.run(&script).await == true
}

#[test(multi_thread, long = [1280_u32, 390_u32])]
async fn the_next_page_is_reached_from_the_end_and_shown_from_its_top(width: u32) {
    let server = server_with_three_pages().await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(Window { width, ..DESK }, &console.url).await else {
        return;
    };

    browser.run("scrollTo(0, document.body.scrollHeight)").await;
    assert!(!is_in_view(&browser, "tbody th").await);
    assert!(is_in_view(&browser, "#next").await);
    browser.run("document.querySelector('#next').click()").await;

    wait_for_text(&browser, "#range", "51–100").await;
    assert!(is_in_view(&browser, "tbody th").await);
}

#[test(long, multi_thread)]
async fn a_restart_with_another_pattern_shows_the_first_page() {
    let server = server_with_three_pages().await;
    let mut console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    browser.click("#next").await;
    wait_for_text(&browser, "#range", "51–100 of 150").await;

    console.process.kill().expect("it runs");
    let _restarted = Console::start(&server, &["--listen", console.authority(), "--pattern", "order:1*"]).await;

    wait_for_text(&browser, "#range", "1–50 of 100").await;
}

#[test(long, multi_thread)]
async fn a_reload_stays_on_its_page() {
    let server = server_with_three_pages().await;
    let console = Console::start(&server, &["--pattern", "order:*"]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    for range in ["51–100", "101–150"] {
        browser.click("#next").await;
        wait_for_text(&browser, "#range", range).await;
    }

    visit(
        &browser,
        browser.run("return location.href").await.as_str().expect("text"),
    )
    .await;

    wait_for_text(&browser, "#range", "101–150").await;
}

#[test(long, multi_thread)]
async fn a_small_phone_shows_the_labels_the_summary_and_the_dialogs_buttons() {
    let server = server_with_three_pages().await;
    let console = Console::start(&server, &[]).await;
    let phone = Window {
        width: 320,
        height: 568,
        ..DESK
    };
    let Some(browser) = open_browser(phone, &console.url).await else {
        return;
    };
    browser.assert_fits().await;
    for field in ["#pattern", "#holder"] {
        let show_hint = format!("const field = document.querySelector('{field}'); field.value = field.placeholder");
        browser.run(&show_hint).await;
        let [needed, shown] = ["scrollWidth", "clientWidth"].map(|width| property(&browser, field, width));
        assert_eq!(needed.await, shown.await, "{field}");
    }

    let headings_to_summary = "scrollTo(0, document.querySelector('thead').getBoundingClientRect().top + scrollY)";
    browser.run(headings_to_summary).await;
    assert!(!is_in_view(&browser, "thead [value=name]").await);
    assert!(is_in_view(&browser, "#count").await);

    browser.run("document.querySelector('.unlock').click()").await;
    assert!(is_in_view(&browser, "#unlock-go").await && is_in_view(&browser, "#unlock-cancel").await);
}

#[test(long, multi_thread)]
async fn an_outage_between_two_scans_is_blamed_on_no_lock() {
    let server = RedisServer::start();
    let fill = "for n = 1, 2000 do redis.call('HSET', 'order:' .. n, ARGV[1], 1) end";
    execute(&server, &["EVAL", fill, "0", JAVA]).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    let record = "const error = document.querySelector('#error'); window.said = '';
        new MutationObserver(() => said += error.textContent).observe(error, { childList: true })";
    browser.run(record).await;

    server.kill();

    wait_for_text(&browser, "#error", "could not be reached").await;
    let said = browser.run("return said").await.to_string();
    assert!(!said.contains("order:"), "{said}");
}
