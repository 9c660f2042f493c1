//! Tests the console's web page in a headless browser.

use super::fixture::{Console, JAVA, JAVA_SHOWN, MARKUP, TIMEOUT, execute, exists, holder, write_redisson_objects};
use super::undecided::UndecidedLock;
use crate::exit;
use lockkeeper_testkit::browser::{Browser, Window};
use lockkeeper_testkit::{Authority, RedisServer, wait_until};
use serde_json::{Value, json};

pub(super) const ESCAPE: &str = "\u{e00c}";

pub(super) const DESK: Window = Window {
    width: 1280,
    height: 900,
    dark: false,
};

pub(super) const SMALL_PHONE: Window = Window {
    width: 320,
    height: 568,
    dark: false,
};

pub(super) async fn open_browser(window: Window, url: &str) -> Option<Browser> {
    let browser = Browser::open(window).await?;
    visit(&browser, url).await;
    Some(browser)
}

pub(super) async fn visit(browser: &Browser, url: &str) {
    browser.visit(url).await;
    wait_until("the page is live", TIMEOUT, async || {
        browser.text("#link").await == "live"
    })
    .await;
}

/// The selector of a name's row.
pub(super) fn row(name: &str) -> String {
    let escaped = name.replace('\\', "\\\\").replace('"', "\\\"");
    format!("tbody[data-name=\"{escaped}\"]")
}

pub(super) async fn wait_for_text(browser: &Browser, selector: &str, text: &str) {
    wait_until(&format!("{selector} shows {text}"), TIMEOUT, async || {
        let seen = browser.text(selector).await;
        if seen.contains(text) { Ok(()) } else { Err(seen) }
    })
    .await;
}

pub(super) async fn wait_until_gone(browser: &Browser, selector: &str) {
    let script = format!("return document.querySelectorAll({}).length", json!(selector));
    wait_until(&format!("{selector} is gone"), TIMEOUT, async || {
        browser.run(&script).await == 0
    })
    .await;
}

pub(super) async fn property(browser: &Browser, selector: &str, name: &str) -> Value {
    let script = format!("return document.querySelector({}).{name}", json!(selector));
    browser.run(&script).await
}

pub(super) async fn is_dialog_open(browser: &Browser) -> bool {
    property(browser, "#dialog", "open").await.as_bool().expect("a bool")
}

#[test(long, multi_thread)]
async fn a_crashed_reader_has_its_own_time_and_raises_no_alarm_once_it_has_expired() {
    let server = RedisServer::start();
    let crashed = holder(&server, &["--as", "read", "--lease", "10h"], "prices").await;
    let lease_keys: Vec<String> = server.query(redis::cmd("KEYS").arg("*:rwlock_timeout:1")).await;
    let _alive = holder(&server, &["--as", "read", "--lease", "20h"], "prices").await;
    drop(crashed);

    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    wait_for_text(&browser, &row("prices"), "not connected").await;
    wait_for_text(&browser, "tbody .left", "10 h").await;

    execute(&server, &["DEL", &lease_keys[0]]).await;
    wait_for_text(&browser, &row("prices"), "reading, 1 expired").await;
    wait_until_gone(&browser, "tbody .holder .alarm, #disconnected:not([hidden])").await;
}

#[test(long, multi_thread)]
async fn a_failed_job_is_found_and_shown_while_its_retry_runs() {
    let server = RedisServer::start();
    let keeper = lockkeeper::Keeper::connect(&server.url()).await.unwrap();
    let job = keeper.job("report").once_per(std::time::Duration::from_hours(400 * 24));
    job.run(async |_| Err::<(), _>(lockkeeper::Error::Closed))
        .await
        .unwrap_err();
    let _healthy = keeper.mutex("orders").lock().await.unwrap();
    let _retry = holder(&server, &["--once-per", "400d"], "report").await;

    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    wait_for_text(&browser, &row("report"), "after 1 failed try for").await;
    wait_for_text(&browser, "#failed", "1 failed").await;
    browser.click("#failed").await;
    wait_for_page(&browser, "report", "1–1 of 1").await;
}

#[test(long, multi_thread)]
async fn locks_are_seen_as_they_change_and_markup_is_text() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;
    let console = Console::start(&server, &["--foreign"]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    assert_redisson_objects_are_shown(&browser).await;
    assert_markup_is_only_text(&browser).await;
    assert_lock_comes_and_goes_without_reload(&browser, &server).await;

    let _older = holder(&server, &[], "z-older").await;
    let _newer = holder(&server, &[], "z-newer").await;
    assert_each_sort_order(&browser).await;

    // The filter takes a pattern.
    browser.fill("#pattern", "order:*").await;
    browser.click("#filter button").await;
    wait_for_text(&browser, "#count", "1 in total, 1 held").await;

    // It also takes a part of a name, in which brackets are literal.
    let _bracketed = holder(&server, &[], "cart[7]:items").await;
    for (part, name) in [("newe", "z-newer"), ("t[7]", "cart[7]:items")] {
        browser.fill("#pattern", part).await;
        browser.click("#filter button").await;
        wait_for_text(&browser, "tbody:nth-of-type(1) th", name).await;
        wait_for_text(&browser, "#count", "1 in total, 1 held").await;
    }

    browser.fill("#pattern", "nobody:*").await;
    browser.click("#filter button").await;
    wait_for_text(&browser, "#empty", "Nothing matches").await;

    browser.assert_fits().await;
    assert_eq!(browser.complaints().await, Vec::<String>::new());
}

#[test(long, multi_thread)]
async fn the_standbys_of_an_election_are_shown_as_unknown() {
    let server = RedisServer::start();
    let keeper = lockkeeper::Keeper::connect(&server.url()).await.unwrap();
    let _leadership = keeper.election("janitor").campaign().await.unwrap();
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    wait_for_text(&browser, &row("janitor"), "standbys unknown").await;
}

#[test(long, multi_thread)]
async fn the_holder_of_an_undecided_lock_is_shown_as_unknown() {
    let lock = UndecidedLock::start(lockkeeper::Layout::Redisson).await;
    let console = Console::at(&lock.url, &[], &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    wait_for_text(&browser, &format!("{} .holder", row("job")), "unknown").await;
    wait_for_text(&browser, "#count", "1 in total, 0 held, 1 unknown").await;

    browser.click(&format!("{} .expand", row("job"))).await;
    wait_for_text(&browser, &row("job"), &lock.nodes[0].address().to_string()).await;
}

async fn assert_redisson_objects_are_shown(browser: &Browser) {
    wait_for_text(browser, "#count", "6 in total, 6 held").await;
    wait_for_text(browser, &row("order:1"), JAVA_SHOWN).await;

    for name in ["order:1", "queue"] {
        browser.click(&format!("{} .expand", row(name))).await;
    }
    for text in ["2 holds", "token\n7", "left", "connection unknown"] {
        wait_for_text(browser, &row("order:1"), text).await;
    }

    let order = browser
        .run("return [...document.querySelectorAll('[data-name=queue] .waiters li')].map((one) => one.textContent)");
    assert_eq!(order.await, json!(["8f0c5b1e…:43", "9d0c5b1e…:7"]));

    wait_for_text(browser, &row("prices"), "reading").await;
    wait_for_text(browser, &row("permits"), "semaphore").await;
}

async fn assert_markup_is_only_text(browser: &Browser) {
    wait_for_text(browser, &row(MARKUP), MARKUP).await;
    assert_eq!(browser.run("return document.title").await, "Lockkeeper console");
    let injected = browser
        .run("return document.querySelectorAll('#locks img, #locks b').length")
        .await;
    assert_eq!(injected, 0);

    browser.click(&format!("{} .unlock", row(MARKUP))).await;
    assert_eq!(browser.text("#unlock-name").await, MARKUP);
    browser.click("#unlock-cancel").await;
}

async fn assert_lock_comes_and_goes_without_reload(browser: &Browser, server: &RedisServer) {
    execute(server, &["HSET", "order:2", JAVA, "1"]).await;
    wait_for_text(browser, &row("order:2"), "no expiry").await;
    execute(server, &["DEL", "order:2"]).await;
    wait_until_gone(browser, &row("order:2")).await;
}

async fn assert_each_sort_order(browser: &Browser) {
    // Each order, with the two names that must come first.
    for (order, first) in [
        ("age", ["z-older", "z-newer"]),
        ("waiters", ["queue", MARKUP]),
        ("name", [MARKUP, "hand-written"]),
    ] {
        browser.click(&format!("thead [value={order}]")).await;
        wait_for_text(browser, "tbody:nth-of-type(1) th", first[0]).await;
        wait_for_text(browser, "tbody:nth-of-type(2) th", first[1]).await;
    }
}

#[test(long, multi_thread)]
async fn a_lock_of_another_process_is_freed_by_force() {
    let server = RedisServer::start();
    let mut victim = holder(&server, &["--lease", "3s"], "nightly-report").await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    let button = format!("{} .unlock", row("nightly-report"));
    wait_for_text(&browser, &button, "Unlock").await;
    browser.click(&button).await;
    wait_for_text(
        &browser,
        "#unlock-holders",
        &format!("(pid {}): connected", victim.pid()),
    )
    .await;

    browser.click("#unlock-go").await;
    assert!(is_dialog_open(&browser).await, "a reason is required");

    browser.fill("#reason", "its machine is gone").await;
    browser.fill("#token", "a wrong token").await;
    browser.click("#confirmed").await;
    browser.click("#unlock-go").await;
    wait_for_text(&browser, "#unlock-error", "The token is wrong").await;
    assert!(victim.is_running());
    assert!(exists(&server, "nightly-report").await);

    browser.fill("#token", &console.token).await;
    browser.click("#unlock-go").await;
    wait_until_gone(&browser, &row("nightly-report")).await;
    assert!(!is_dialog_open(&browser).await);

    let ended = victim.wait(TIMEOUT).await.expect("the holder notices the loss");
    assert_eq!(ended.code(), Some(exit::LOST));
    assert!(
        console.errors().contains("\"reason\":\"its machine is gone\""),
        "{}",
        console.errors()
    );

    // The browser logged only the refusal of the wrong token.
    let complaints = browser.complaints().await;
    assert_eq!(complaints.len(), 1, "{complaints:?}");
    assert!(complaints[0].contains("403"), "{complaints:?}");
}

#[test(long, multi_thread)]
async fn an_unreachable_server_is_not_shown_as_empty() {
    let server = RedisServer::builder().append_only().start();
    execute(&server, &["HSET", "order:1", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    wait_for_text(&browser, "#count", "1 in total, 1 held").await;

    server.kill();
    // The last known locks stay visible and are marked as stale.
    wait_for_text(&browser, "#error", "could not be reached").await;
    wait_for_text(&browser, "#count", "1 in total, 1 held, when they were last seen").await;
    wait_for_text(&browser, &row("order:1"), JAVA_SHOWN).await;

    // For a new pattern the state is unknown, which must not look like an empty list.
    browser.fill("#pattern", "order:*").await;
    browser.click("#filter button").await;
    wait_for_text(&browser, "#count", "Unknown").await;
    assert_eq!(
        browser.run("return document.querySelector('#empty').hidden").await,
        true
    );

    server.restart();
    wait_for_text(&browser, "#count", "1 in total, 1 held").await;
    wait_until("the error is gone", TIMEOUT, async || {
        browser.text("#error").await.is_empty()
    })
    .await;
}

#[test(long, multi_thread)]
async fn a_frozen_server_is_not_shown_as_live() {
    let server = RedisServer::start();
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    server.freeze();
    wait_for_text(&browser, "#count", "when they were last seen").await;
    assert_eq!(browser.text("#link").await, "stale");
    let error = browser.text("#error").await;
    assert!(!error.contains("taken effect"), "{error}");
    server.thaw();
    wait_for_text(&browser, "#link", "live").await;
}

#[test(long, multi_thread)]
async fn an_open_page_follows_a_restart_with_another_server() {
    let [old, new] = [(); 2].map(|()| RedisServer::start());
    execute(&old, &["HSET", "old", JAVA, "1"]).await;
    execute(&new, &["HSET", "new", JAVA, "1"]).await;
    let mut console = Console::start(&old, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    // This opens the unlock dialog, which must not stay open for another server.
    browser.click(&format!("{} .unlock", row("old"))).await;

    console.process.kill().expect("it runs");
    wait_for_text(&browser, "#link", "not connected").await;
    let stale = browser.run("return document.body.dataset.stale").await;
    assert_eq!(stale, "yes");
    assert_eq!(
        browser.text("#count").await,
        "1 in total, 1 held, when they were last seen"
    );
    assert_eq!(browser.text("#scanned").await, "");

    let _restarted = Console::start(&new, &["--listen", console.authority(), "--read-only"]).await;
    wait_for_text(&browser, &row("new"), JAVA_SHOWN).await;
    let shown = browser.text("#server").await;
    assert!(shown.contains(&new.address().to_string()), "{shown}");
    assert_eq!(browser.text("#mode").await, "read only");
    assert!(!is_dialog_open(&browser).await);
}

#[test(long, multi_thread)]
async fn ten_thousand_locks_are_sorted_filtered_and_paged() {
    let server = RedisServer::start();

    // Ten thousand mutexes, of which one has a thousand waiters, and one more whose holder has crashed.
    let fill = "for n = 10000, 19999 do redis.call('HSET', 'order:' .. n, ARGV[1], 1) end";
    execute(&server, &["EVAL", fill, "0", JAVA]).await;
    let queue = "for n = 1, 1000 do redis.call('RPUSH', 'redisson_lock_queue:{order:17777}', ARGV[1] .. n) end";
    execute(&server, &["EVAL", queue, "0", JAVA]).await;

    let mut crashed = holder(&server, &["--lease", "10m"], "report").await;
    crashed.kill().expect("it runs");

    let console = Console::start(&server, &["--every", "1s"]).await;
    let Some(browser) = Browser::open(DESK).await else {
        return;
    };
    browser.visit(&console.url).await;
    wait_until("the first scan ends", TIMEOUT * 4, async || {
        browser.text("#link").await == "live"
    })
    .await;

    // At first, the lock with the most waiters is on top.
    wait_for_text(&browser, "#count", "10,001 in total, 10,001 held, 1,000 waiting").await;
    wait_for_page(&browser, "order:17777", "1–50 of 10,001").await;
    wait_for_text(&browser, "tbody .waiting", "1,000").await;

    assert_only_one_page_is_sent(&browser, &console).await;
    assert_pages_turn_in_order_of_names(&browser, &console).await;
    assert_visible_rows_are_refreshed_between_scans(&browser, &console, &server).await;

    // The filter by kind finds the one lock with a queue, and that by connection finds the crashed holder.
    browser.click("#kinds [value='fair mutex']").await;
    wait_for_page(&browser, "order:17777", "1–1 of 1").await;

    wait_for_text(&browser, "#disconnected", "1 not connected").await;
    browser.click("#disconnected").await;
    wait_for_page(&browser, "report", "1–1 of 1").await;

    browser.assert_fits().await;
    assert_eq!(browser.complaints().await, Vec::<String>::new());
}

async fn wait_for_page(browser: &Browser, first_name: &str, range: &str) {
    wait_for_text(browser, "tbody th", first_name).await;
    wait_for_text(browser, "#range", range).await;
}

/// What a browser receives and renders does not grow with the number of locks or waiters.
async fn assert_only_one_page_is_sent(browser: &Browser, console: &Console) {
    let bytes = console.get("/api/locks?order=waiters").body.len();
    assert!(bytes < 20_000, "{bytes} bytes");
    assert_eq!(
        browser.run("return document.querySelectorAll('tbody').length").await,
        50
    );
}

/// Leaves the browser on the first page, sorted by name.
async fn assert_pages_turn_in_order_of_names(browser: &Browser, console: &Console) {
    browser.click("thead [value=name]").await;
    wait_for_page(browser, "order:10000", "1–50 of 10,001").await;
    browser.click("#next").await;
    wait_for_page(browser, "order:10050", "51–100 of 10,001").await;

    // A page beyond the end gives the last one. Pages have 50 rows and count from 0.
    let last = console.get("/api/locks?page=999").json();
    assert_eq!(last["page"], 200);
    assert_eq!(last["locks"][0]["name"], "report");

    browser.click("#previous").await;
    wait_for_page(browser, "order:10000", "1–50 of 10,001").await;
}

/// Deletes a visible lock and one on another page. The row must disappear before a full scan has noticed both.
///
/// A full scan may come first by chance, so one success in five rounds suffices.
async fn assert_visible_rows_are_refreshed_between_scans(browser: &Browser, console: &Console, server: &RedisServer) {
    for round in 0..5 {
        let visible = format!("order:{}", 10_001 + round);
        let on_another_page = format!("order:{}", 15_000 + round);
        execute(server, &["DEL", &visible, &on_another_page]).await;
        wait_until_gone(browser, &row(&visible)).await;

        let count_after_a_full_scan = 10_001 - 2 * (round + 1);
        if console.get("/api/locks").json()["matching"] != count_after_a_full_scan {
            return;
        }
    }
    panic!("each row disappeared only with a full scan");
}

#[test(long, multi_thread)]
async fn it_is_reached_over_tls_with_a_password() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;

    let authority = Authority::new();
    let identity = authority.issue(&["localhost", "127.0.0.1"]);
    let path = |path: &std::path::Path| path.to_str().expect("text").to_owned();
    let certificate = path(identity.certificate());
    let key = path(identity.key());
    let password = [("LOCKKEEPER_CONSOLE_PASSWORD", "canary-bird-7")];
    let options = ["--tls-cert", &certificate, "--tls-key", &key];

    let console = Console::with_environment(&server, &options, &password).await;
    assert!(console.url.starts_with("https://"), "{}", console.url);
    let url = console.url.replace("https://", "https://anybody:canary-bird-7@");
    let Some(browser) = open_browser(DESK, &url).await else {
        return;
    };

    wait_for_text(&browser, &row("order:1"), JAVA_SHOWN).await;

    browser.click(&format!("{} .unlock", row("order:1"))).await;
    browser.fill("#reason", "its machine is gone").await;
    browser.fill("#token", &console.token).await;
    browser.click("#confirmed").await;
    browser.click("#unlock-go").await;

    wait_until_gone(&browser, &row("order:1")).await;
    assert!(!exists(&server, "order:1").await);
    assert!(!console.errors().contains("canary"));
}
