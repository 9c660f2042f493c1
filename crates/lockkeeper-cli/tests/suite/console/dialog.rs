//! The force-unlock dialog, which shows one lock whatever happens to the table behind it.

use super::fixture::{Console, JAVA, JAVA_SHOWN, TIMEOUT, execute, exists, holder};
use super::page::{DESK, ESCAPE, is_dialog_open, open_browser, property, row, wait_for_text, wait_until_gone};
use futures_util::future::try_join_all;
use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::browser::Browser;
use lockkeeper_testkit::{Matcher, PostgresServer, Proxy, RedisServer, wait_until};
use std::time::Duration;

pub(super) async fn fill_in(browser: &Browser, name: &str, reason: &str, token: &str) {
    browser.click(&format!("{} .unlock", row(name))).await;
    browser.fill("#reason", reason).await;
    browser.fill("#token", token).await;
    // On a phone, the box may be behind the buttons.
    browser
        .run("document.querySelector('#confirmed').scrollIntoView()")
        .await;
    browser.click("#confirmed").await;
}

/// Writes more locks than a page has rows. They come before `report`.
async fn fill_first_page(server: &RedisServer) {
    let fill = "for n = 1, 60 do redis.call('HSET', 'order:' .. n, ARGV[1], 1) end";
    execute(server, &["EVAL", fill, "0", JAVA]).await;
}

pub(super) async fn assert_ready_to_send(browser: &Browser) {
    assert_eq!(browser.text("#unlock-error").await, "");
    assert_eq!(property(browser, "#confirmed", "checked").await, true);
    assert_eq!(property(browser, "#unlock-go", "disabled").await, false);
}

#[test(long, multi_thread)]
async fn it_follows_its_lock_to_another_page() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "report", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    fill_in(&browser, "report", "its machine is gone", &console.token).await;

    fill_first_page(&server).await;
    wait_until_gone(&browser, &row("report")).await;
    assert_ready_to_send(&browser).await;

    execute(&server, &["DEL", "report"]).await;
    wait_for_text(&browser, "#unlock-error", "is gone").await;
}

#[test(long, multi_thread)]
async fn it_outlasts_a_hidden_tab() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "report", JAVA, "1"]).await;
    fill_first_page(&server).await;
    let proxy = Proxy::start(server.address());
    let mut console = Console::at(&proxy.url(), &[], &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    browser.click("#next").await;
    wait_for_text(&browser, &row("report"), JAVA_SHOWN).await;
    fill_in(&browser, "report", "its machine is gone", &console.token).await;

    let set_hidden = async |is_hidden: bool| {
        let script = format!(
            "Object.defineProperty(document, 'hidden', {{ value: {is_hidden}, configurable: true }});
            document.dispatchEvent(new Event('visibilitychange'));"
        );
        browser.run(&script).await;
    };
    set_hidden(true).await;

    // A console forgets a list that no page asks for, and a new one has none either. Its first scan is slow.
    console.process.kill().expect("it runs");
    let _restarted = Console::at(&proxy.url(), &["--listen", console.authority()], &[]).await;
    let slow = proxy.on(Matcher::command("SCAN")).hold_replies();
    set_hidden(false).await;
    wait_until_gone(&browser, &row("report")).await;
    slow.release();

    wait_for_text(&browser, "#link", "live").await;
    assert_ready_to_send(&browser).await;
    wait_for_text(&browser, &row("report"), JAVA_SHOWN).await;
}

#[test(long, multi_thread)]
async fn a_hanging_request_does_not_reach_the_next_dialog() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "first", JAVA, "1"]).await;
    let second = holder(&server, &[], "second").await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    fill_in(&browser, "first", "its machine is gone", &console.token).await;

    console.process.freeze();
    browser.click("#unlock-go").await;
    // A browser lets a page ignore only the first Escape.
    wait_until("the dialog closes", TIMEOUT, async || {
        browser.press(ESCAPE).await;
        !is_dialog_open(&browser).await
    })
    .await;

    fill_in(&browser, "second", "it hangs", &console.token).await;
    let shown = browser.text("#unlock-holders").await;
    assert!(shown.contains(&format!("(pid {})", second.pid())), "{shown}");

    console.process.thaw();
    wait_for_text(&browser, "#notice", "Freed first").await;
    assert!(is_dialog_open(&browser).await);
    assert_ready_to_send(&browser).await;
}

#[test(long, multi_thread)]
async fn it_accepts_a_reason_in_chinese_and_a_token_with_spaces() {
    let server = RedisServer::start();
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    for (name, reason, token) in [
        ("reason", "锁".repeat(180), console.token.clone()),
        ("token", "gone".to_owned(), format!(" {} ", console.token)),
    ] {
        execute(&server, &["HSET", name, JAVA, "1"]).await;
        wait_for_text(&browser, &row(name), JAVA_SHOWN).await;
        fill_in(&browser, name, &reason, &token).await;
        browser.click("#unlock-go").await;

        wait_for_text(&browser, "#notice", &format!("Freed {name}")).await;
        assert!(!exists(&server, name).await);
        wait_until_gone(&browser, &row(name)).await;
    }
}

#[test(long, multi_thread)]
async fn a_dead_holder_on_postgres_is_marked_and_can_be_listed() {
    let server = PostgresServer::start().await;
    let url = server.url();
    let lease = Lease::renewed(Duration::from_hours(10));
    let mut holds = Vec::new();
    for name in ["alive-1", "dead", "alive-2"] {
        let keeper = Keeper::connect(&format!("{url}?client-name={name}")).await.unwrap();
        let semaphore = keeper.semaphore("exports").permits(3).lease(lease);
        holds.push((semaphore.acquire().await.unwrap(), keeper));
    }
    let _healthy = holds[0].1.mutex("healthy").lock().await.unwrap();

    // Nine of the session's ten hours have passed without a heartbeat.
    let age = "update lockkeeper.session set expires_at = now() + interval '1 hour' \
               where id in (select session from lockkeeper.entry where role = 'process' and text like '% dead') \
               returning id";
    let console = Console::at(&url, &[], &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    wait_until("the row has an alarm", TIMEOUT, async || {
        server.sql(age).await;
        browser.text("tbody .alarm").await.contains("not renewed for 9 h")
    })
    .await;
    wait_for_text(&browser, &format!("{} .left", row("exports")), "for this holder").await;

    browser.click(&format!("{} .unlock", row("exports"))).await;
    let choice = browser.text("#unlock-choice").await;
    assert!(choice.starts_with("dead on "), "{choice}");
    assert_eq!(choice.matches("not renewed for 9 h").count(), 1, "{choice}");
    browser.click("#unlock-cancel").await;

    wait_for_text(&browser, "#disconnected", "1 not renewed").await;
    browser.click("#disconnected").await;
    wait_until_gone(&browser, &row("healthy")).await;
    wait_for_text(&browser, &row("exports"), "dead on ").await;
}

#[test(long, multi_thread)]
async fn the_focus_stays_in_the_list_when_the_lock_has_gone() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "report", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    browser.click(&format!("{} .unlock", row("report"))).await;
    execute(&server, &["DEL", "report"]).await;
    wait_until_gone(&browser, &row("report")).await;

    browser.press(ESCAPE).await;

    wait_for_text(&browser, "#count:focus", "0 in total").await;
}

#[test(multi_thread, long = [(23_u32, 23_u32, "23 holders"), (210, 200, "of whom 10 are not listed")])]
async fn it_offers_the_holders_or_says_that_there_are_more((permits, offered, words): (u32, u32, &'static str)) {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let semaphore = keeper.semaphore("pool").permits(permits);
    let _held = try_join_all((0..permits).map(|_| semaphore.acquire())).await.unwrap();
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    browser.click(&format!("{} .unlock", row("pool"))).await;

    wait_for_text(&browser, "#unlock-holders", words).await;
    let choices_with_all = property(&browser, "#unlock-choice", "elements.length").await;
    assert_eq!(choices_with_all, offered + 1);
}
