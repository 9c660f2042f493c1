//! The force-unlock dialog frees only the holders that the operator has chosen, whoever comes and goes meanwhile.

use super::dialog::{assert_ready_to_send, fill_in};
use super::fixture::{Console, JAVA, JAVA_SHOWN, TIMEOUT, execute, exists, holder};
use super::page::{SMALL_PHONE, open_browser, property, wait_for_text};
use lockkeeper::Keeper;
use lockkeeper_testkit::browser::Browser;
use lockkeeper_testkit::{Process, RedisServer, independent_masters, wait_until};
use serde_json::json;

const NAME: &str = "report";
const READER: &[&str] = &["--as", "read", "--lease", "10m"];
const PERMIT: &[&str] = &["--as", "permit", "--permits", "5", "--lease", "10m"];
const ALL: &str = "#unlock-choice [value='']";

/// Opens the dialog on a small phone, and fills in all but the choice of a holder.
async fn open_dialog(url: &str) -> Option<(Console, Browser)> {
    let console = Console::at(url, &[], &[]).await;
    let browser = open_browser(SMALL_PHONE, &console.url).await?;
    fill_in(&browser, NAME, "its machine is gone", &console.token).await;
    Some((console, browser))
}

async fn choose(browser: &Browser, holder: &Process) {
    let script = format!(
        "return [...document.querySelectorAll('#unlock-choice label')]
            .find((label) => label.textContent.includes('(pid {})')).control.value",
        holder.pid()
    );
    let value = browser.run(&script).await;
    browser.click(&format!("#unlock-choice [value={value}]")).await;
}

async fn release(mut holder: Process) {
    holder.close_input();
    holder.wait(TIMEOUT).await.expect("it ends");
}

async fn holder_count(server: &RedisServer) -> usize {
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    keeper.inspect(NAME).await.unwrap().holders.len()
}

/// Waits until the dialog has shown a reading of its lock that began after this call.
async fn wait_for_refresh(browser: &Browser) {
    browser.run("performance.clearResourceTimings()").await;
    let script = "return performance.getEntriesByType('resource').filter(({ name }) => name.includes('/lock?')).length";
    wait_until("three readings", TIMEOUT, async || {
        browser.run(script).await.as_u64() >= Some(3)
    })
    .await;
}

/// Asserts that the dialog says `words` where the operator sees them, and cannot be sent.
async fn assert_refuses(browser: &Browser, words: &str) {
    wait_for_text(browser, "#unlock-error", words).await;

    let uncovered = "const error = document.querySelector('#unlock-error');
        const { left, width, top, bottom } = error.getBoundingClientRect();
        return [top + 1, bottom - 1].map((y) => document.elementFromPoint(left + width / 2, y) === error)";
    assert_eq!(browser.run(uncovered).await, json!([true, true]));
    assert_eq!(property(browser, "#unlock-go", "disabled").await, true);
}

#[test(long, multi_thread)]
async fn the_successor_of_a_holder_that_expires_is_not_offered() {
    let server = RedisServer::start();
    let dead = holder(&server, &["--lease", "10m"], NAME).await;
    let dead_pid = dead.pid();
    drop(dead);
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };
    browser.click("#reason").await;

    execute(&server, &["PEXPIRE", NAME, "0"]).await;
    let _successor = holder(&server, &[], NAME).await;
    wait_for_refresh(&browser).await;

    let shown = browser.text("#unlock-holders").await;
    assert!(shown.ends_with(&format!("(pid {dead_pid}): gone")), "{shown}");
    assert_refuses(&browser, "is gone").await;

    // Not even a form that bypasses its button frees the successor.
    browser.click("#confirmed").await;
    browser.run("document.querySelector('#unlock').requestSubmit()").await;
    wait_for_refresh(&browser).await;
    assert_refuses(&browser, "is gone").await;
    assert!(exists(&server, NAME).await);
}

#[test(long, multi_thread)]
async fn the_next_hold_of_the_same_process_is_not_offered() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let first = keeper.mutex(NAME).lock().await.unwrap();
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };

    first.unlock().await.unwrap();
    let _second = keeper.mutex(NAME).lock().await.unwrap();

    wait_for_refresh(&browser).await;
    assert_refuses(&browser, "is gone").await;
}

/// A Java thread has the same owner id for all its holds.
#[test(long, multi_thread)]
async fn a_holder_that_has_gone_is_not_offered_when_it_returns() {
    let server = RedisServer::start();
    execute(&server, &["HSET", NAME, JAVA, "1"]).await;
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };

    execute(&server, &["DEL", NAME]).await;
    wait_for_refresh(&browser).await;
    execute(&server, &["HSET", NAME, JAVA, "1"]).await;
    wait_for_refresh(&browser).await;

    assert_eq!(browser.text("#unlock-holders").await, format!("{JAVA_SHOWN}: gone"));
    assert_refuses(&browser, "is gone").await;
}

#[test(multi_thread, long = [READER, PERMIT])]
async fn the_last_holder_does_not_replace_the_chosen_one(role: &'static [&'static str]) {
    let server = RedisServer::start();
    let chosen = holder(&server, role, NAME).await;
    let other = holder(&server, role, NAME).await;
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };
    choose(&browser, &chosen).await;

    release(chosen).await;
    wait_for_refresh(&browser).await;
    assert_refuses(&browser, "is gone").await;

    // The operator may choose again, but has not yet confirmed anything about that holder.
    choose(&browser, &other).await;
    assert_eq!(property(&browser, "#confirmed", "checked").await, false);
    browser.click("#confirmed").await;
    assert_ready_to_send(&browser).await;
    browser.click("#unlock-go").await;
    wait_for_text(&browser, "#notice", &format!("(pid {})", other.pid())).await;
}

/// Redis lists an expired reader for as long as another one holds the lock.
#[test(long, multi_thread)]
async fn a_chosen_reader_that_expires_is_gone() {
    let server = RedisServer::start();
    let chosen = holder(&server, READER, NAME).await;
    let lease_keys: Vec<String> = server.query(redis::cmd("KEYS").arg("*:rwlock_timeout:1")).await;
    let _other = holder(&server, READER, NAME).await;
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };
    choose(&browser, &chosen).await;

    drop(chosen);
    execute(&server, &["DEL", &lease_keys[0]]).await;

    wait_for_refresh(&browser).await;
    assert_refuses(&browser, "is gone").await;
}

#[test(multi_thread, long = [READER, PERMIT])]
async fn all_does_not_include_a_newcomer(role: &'static [&'static str]) {
    let server = RedisServer::start();
    let _chosen = [holder(&server, role, NAME).await, holder(&server, role, NAME).await];
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };
    browser.click(ALL).await;

    let _newcomer = holder(&server, role, NAME).await;
    wait_for_refresh(&browser).await;

    assert_refuses(&browser, "have changed").await;
    assert_eq!(browser.text("#unlock-holders").await, "2 holders");
}

#[test(multi_thread, long = [READER, PERMIT])]
async fn the_only_holder_is_freed_without_a_newcomer(role: &'static [&'static str]) {
    let server = RedisServer::start();
    let chosen = holder(&server, role, NAME).await;
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };

    let _newcomer = holder(&server, role, NAME).await;
    wait_for_refresh(&browser).await;
    browser.click("#unlock-go").await;

    wait_for_text(&browser, "#notice", &format!("(pid {})", chosen.pid())).await;
    assert_eq!(holder_count(&server).await, 1);
}

#[test(long, multi_thread)]
async fn all_frees_the_holders_that_have_stayed_the_same() {
    let server = RedisServer::start();
    let _chosen = [holder(&server, PERMIT, NAME).await, holder(&server, PERMIT, NAME).await];
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };
    browser.click(ALL).await;

    wait_for_refresh(&browser).await;
    browser.click("#unlock-go").await;

    wait_for_text(&browser, "#notice", "from 2 holders").await;
    assert_eq!(holder_count(&server).await, 0);
}

#[test(long, multi_thread)]
async fn a_request_that_overtakes_the_refresh_frees_nothing() {
    let server = RedisServer::start();
    execute(&server, &["HSET", NAME, JAVA, "1"]).await;
    let Some((_console, browser)) = open_dialog(&server.url()).await else {
        return;
    };

    // The dialog does not refresh while its tab seems hidden.
    let hide = "Object.defineProperty(document, 'hidden', { value: true, configurable: true })";
    browser.run(hide).await;
    execute(&server, &["DEL", NAME]).await;
    let _successor = holder(&server, &[], NAME).await;
    browser.click("#unlock-go").await;
    wait_for_text(&browser, "#unlock-error", "nothing was unlocked").await;

    browser.run("delete document.hidden").await;
    wait_for_refresh(&browser).await;
    assert_refuses(&browser, "is gone").await;
    assert!(exists(&server, NAME).await);
}

#[test(long, multi_thread)]
async fn a_holder_on_silent_nodes_is_not_called_gone() {
    let (nodes, url) = independent_masters(3);
    let keeper = Keeper::connect(&url).await.unwrap();
    let _guard = keeper.mutex(NAME).lock().await.unwrap();
    for node in &nodes {
        wait_until("it is stored everywhere", TIMEOUT, async || exists(node, NAME).await).await;
    }
    let Some((_console, browser)) = open_dialog(&url).await else {
        return;
    };

    execute(&nodes[2], &["DEL", NAME]).await;
    nodes[0].kill();

    wait_for_refresh(&browser).await;
    wait_for_text(&browser, "#unlock-holders", "connection unknown").await;
    assert_ready_to_send(&browser).await;
}
