//! What the page shows when the server loses its data while the next scan is far away.

use super::fixture::{Console, JAVA, execute};
use super::page::{DESK, open_browser, row, wait_for_text};
use lockkeeper_testkit::browser::Browser;
use lockkeeper_testkit::{Matcher, Proxy, RedisServer};
use std::time::Duration;

/// Writes the locks from `order:1001` on.
async fn write_locks(server: &RedisServer, count: u32) {
    let fill = "for n = 1, ARGV[2] do redis.call('HSET', 'order:' .. 1000 + n, ARGV[1], 1) end";
    execute(server, &["EVAL", fill, "0", JAVA, &count.to_string()]).await;
}

/// A page with 1,000 locks. Their scan has taken so long that the next one is not due before a wait times out.
struct SlowlyScanned {
    browser: Browser,
    _console: Console,
    proxy: Proxy,
    server: RedisServer,
}

impl SlowlyScanned {
    async fn open() -> Option<Self> {
        let server = RedisServer::start();
        write_locks(&server, 1_000).await;
        let proxy = Proxy::start(server.address());
        let slow = proxy.on(Matcher::command("SCAN")).delay_replies(Duration::from_secs(1));

        let console = Console::at(&proxy.url(), &[], &[]).await;
        let browser = open_browser(DESK, &console.url).await?;
        wait_for_text(&browser, "#count", "1,000 in total").await;
        slow.remove();

        Some(Self {
            browser,
            _console: console,
            proxy,
            server,
        })
    }
}

#[test(long, multi_thread)]
async fn a_restart_between_two_polls_is_noticed() {
    let Some(page) = SlowlyScanned::open().await else {
        return;
    };

    // The waiters have taken all rows of the page again, so only the new connection shows the restart.
    let restarted = RedisServer::start();
    write_locks(&restarted, 50).await;
    execute(&restarted, &["HSET", "new", JAVA, "1"]).await;
    page.proxy.set_upstream(restarted.address());
    page.proxy.reset_all();

    wait_for_text(&page.browser, "#count", "51 in total, 51 held").await;
    wait_for_text(&page.browser, "#link", "live").await;
}

#[test(long, multi_thread)]
async fn a_new_lock_appears_after_an_outage() {
    let Some(page) = SlowlyScanned::open().await else {
        return;
    };

    page.server.kill();
    wait_for_text(&page.browser, "#link", "stale").await;
    page.server.restart_empty();
    wait_for_text(&page.browser, "#link", "live").await;

    execute(&page.server, &["HSET", "new", JAVA, "1"]).await;
    wait_for_text(&page.browser, &row("new"), "new").await;
}

#[test(long, multi_thread)]
async fn a_flush_behind_the_rows_is_noticed_and_the_list_shows_its_age() {
    let Some(page) = SlowlyScanned::open().await else {
        return;
    };

    let flush = "for n = 1051, 2000 do redis.call('DEL', 'order:' .. n) end";
    execute(&page.server, &["EVAL", flush, "0"]).await;
    wait_for_text(&page.browser, "#count", "50 in total, 50 held").await;

    let age = page.browser.text("#scanned").await;
    let seconds = age.split(' ').find_map(|word| word.parse::<f64>().ok());
    assert!(seconds >= Some(5.0), "{age}");
}
