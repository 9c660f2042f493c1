//! The page in a headless browser. These tests also take the README's screenshots. To update them, run
//! `LOCKKEEPER_SCREENSHOTS=1 ./test -p lockkeeper-cli --test suite console::page`.

use super::stage::{
    Console, JAVA, JAVA_SHOWN, MARKUP, TIMEOUT, execute, exists, holder, picture_folder, write_redisson_objects,
};
use lockkeeper::Keeper;
use lockkeeper_testkit::browser::{Browser, Window};
use lockkeeper_testkit::{Authority, RedisServer, wait_until};
use serde_json::json;

const DESK: Window = Window {
    width: 1280,
    height: 900,
    dark: false,
};
const NIGHT: Window = Window { dark: true, ..DESK };
const PHONE: Window = Window {
    width: 390,
    height: 844,
    dark: false,
};

async fn opened(window: Window, url: &str) -> Option<Browser> {
    let browser = Browser::open(window).await?;
    visit(&browser, url).await;
    Some(browser)
}

async fn visit(browser: &Browser, url: &str) {
    browser.visit(url).await;
    wait_until("the page is live", TIMEOUT, async || {
        browser.text("#link").await == "live"
    })
    .await;
}

/// The selector of a name's card.
fn card(name: &str) -> String {
    let escaped = name.replace('\\', "\\\\").replace('"', "\\\"");
    format!("li[data-name=\"{escaped}\"]")
}

async fn shows(browser: &Browser, selector: &str, text: &str) {
    wait_until(&format!("{selector} shows {text}"), TIMEOUT, async || {
        let seen = browser.text(selector).await;
        if seen.contains(text) { Ok(()) } else { Err(seen) }
    })
    .await;
}

async fn is_gone(browser: &Browser, selector: &str) {
    let script = format!("return document.querySelectorAll({}).length", json!(selector));
    wait_until(&format!("{selector} is gone"), TIMEOUT, async || {
        browser.run(&script).await == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_are_seen_as_they_change_and_markup_is_text() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = opened(DESK, &console.url).await else {
        return;
    };
    shows(&browser, "#count", "6 in total, 6 held").await;
    shows(&browser, &card("order:1"), JAVA_SHOWN).await;
    for text in ["2 holds", "token", "7", "left", "connection unknown"] {
        shows(&browser, &card("order:1"), text).await;
    }
    let order = browser
        .run("return [...document.querySelectorAll('li[data-name=queue] .waiters li')].map((one) => one.textContent)");
    assert_eq!(order.await, json!(["8f0c5b1e…:43", "9d0c5b1e…:7"]));
    shows(&browser, &card("prices"), "reads").await;
    shows(&browser, &card("permits"), "semaphore").await;

    // Markup in a name is shown as text and is not executed.
    shows(&browser, &card(MARKUP), MARKUP).await;
    assert_eq!(browser.run("return document.title").await, "Lockkeeper console");
    assert_eq!(
        browser
            .run("return document.querySelectorAll('#locks img, #locks b').length")
            .await,
        0
    );
    browser.click(&format!("{} button", card(MARKUP))).await;
    assert_eq!(browser.text("#unlock-name").await, MARKUP);
    browser.click("#unlock-cancel").await;

    execute(&server, &["HSET", "order:2", JAVA, "1"]).await;
    shows(&browser, &card("order:2"), "no expiry").await;
    execute(&server, &["DEL", "order:2"]).await;
    is_gone(&browser, &card("order:2")).await;

    let _older = holder(&server, &[], "z-older").await;
    let _newer = holder(&server, &[], "z-newer").await;
    for (order, first) in [
        ("age", ["z-older", "z-newer"]),
        ("waiters", ["queue", MARKUP]),
        ("name", [MARKUP, "hand-written"]),
    ] {
        browser.click(&format!("#order [value={order}]")).await;
        shows(&browser, "#locks > :nth-child(1) h2", first[0]).await;
        shows(&browser, "#locks > :nth-child(2) h2", first[1]).await;
    }

    browser.fill("#pattern", "order:*").await;
    browser.click("#filter button").await;
    shows(&browser, "#count", "1 in total, 1 held").await;
    browser.fill("#pattern", "nobody:*").await;
    browser.click("#filter button").await;
    shows(&browser, "#empty", "Nothing matches").await;
    browser.assert_fits().await;
    assert_eq!(browser.complaints().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_of_another_process_is_freed_by_force() {
    let server = RedisServer::start();
    let mut victim = holder(&server, &["--lease", "3s"], "nightly-report").await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = opened(DESK, &console.url).await else {
        return;
    };
    let button = format!("{} button", card("nightly-report"));
    shows(&browser, &button, "Force unlock").await;
    browser.click(&button).await;
    shows(
        &browser,
        "#unlock-holders",
        &format!("(pid {}): connected", victim.pid()),
    )
    .await;
    browser.click("#unlock-go").await;
    assert_eq!(
        browser.run("return document.querySelector('#dialog').open").await,
        true,
        "a reason is required"
    );
    browser.fill("#reason", "its machine is gone").await;
    browser.fill("#token", "a wrong token").await;
    browser.click("#confirmed").await;
    browser.click("#unlock-go").await;
    shows(&browser, "#unlock-error", "The token is wrong").await;
    assert!(victim.is_running() && exists(&server, "nightly-report").await);
    let away = tempfile::tempdir().expect("a folder");
    browser
        .picture(&picture_folder(away.path()).join("console-unlock.png"))
        .await;

    browser.fill("#token", &console.token).await;
    browser.click("#unlock-go").await;
    is_gone(&browser, &card("nightly-report")).await;
    assert_eq!(
        browser.run("return document.querySelector('#dialog').open").await,
        false
    );
    let ended = victim.wait(TIMEOUT).await.expect("the holder notices the loss");
    assert_eq!(ended.code(), Some(79));
    assert!(
        console.errors().contains("\"reason\":\"its machine is gone\""),
        "{}",
        console.errors()
    );
    // The browser logged only the refusal of the wrong token.
    let complaints = browser.complaints().await;
    assert!(complaints.len() == 1 && complaints[0].contains("403"), "{complaints:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_server_is_not_shown_as_empty() {
    let server = RedisServer::builder().append_only().start();
    execute(&server, &["HSET", "order:1", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = opened(DESK, &console.url).await else {
        return;
    };
    shows(&browser, "#count", "1 in total, 1 held").await;
    server.kill();
    // The last known locks stay visible and are marked as stale.
    shows(&browser, "#error", "could not be reached").await;
    shows(&browser, "#count", "1 in total, 1 held, when they were last seen").await;
    shows(&browser, &card("order:1"), JAVA_SHOWN).await;
    // For a new pattern the state is unknown, which must not look like an empty list.
    browser.fill("#pattern", "order:*").await;
    browser.click("#filter button").await;
    shows(&browser, "#count", "Unknown").await;
    assert_eq!(
        browser.run("return document.querySelector('#empty').hidden").await,
        true
    );
    server.restart();
    shows(&browser, "#count", "1 in total, 1 held").await;
    wait_until("the error is gone", TIMEOUT, async || {
        browser.text("#error").await.is_empty()
    })
    .await;
}

/// Renders a realistic set of locks in light mode, in dark mode and on a phone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_is_readable_at_night_and_on_a_phone() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;
    let mut crashed = holder(&server, &["--lease", "10m"], "backup").await;
    crashed.kill().expect("it runs");
    let url = format!("{}?client-name=orders", server.url());
    let keeper = Keeper::connect(&url).await.expect("a server");
    let writer = keeper.rwlock("catalogue").write().await.expect("it is free");
    let leader = keeper
        .election("scheduler")
        .candidate("node-7.eu-west")
        .campaign()
        .await
        .expect("it is free");
    let order = keeper.mutex("stock:eu:1001").lock().await.expect("it is free");
    let counter = keeper.fair_mutex("counter:3").lock().await.expect("it is free");
    assert!(keeper.latch("migration:done").try_set_count(3).await.expect("set"));
    let mut waiting = tokio::task::JoinSet::new();
    for number in 1..=5 {
        let keeper = Keeper::connect(&server.url()).await.expect("a server");
        waiting.spawn(async move {
            let mutex = keeper.fair_mutex("counter:3");
            mutex.lock().await.map(drop)
        });
        wait_until("it waits", TIMEOUT, async || {
            let line = server
                .query::<usize>(redis::cmd("LLEN").arg("redisson_lock_queue:{counter:3}"))
                .await;
            if line == number { Ok(()) } else { Err(line) }
        })
        .await;
    }
    let barrier = keeper.barrier("rendering", 4);
    waiting.spawn(async move { barrier.wait().await.map(drop) });
    let console = Console::start(&server, &[]).await;
    let away = tempfile::tempdir().expect("a folder");
    let Some(browser) = Browser::open(DESK).await else {
        return;
    };
    for (window, name) in [
        (DESK, "console.png"),
        (NIGHT, "console-night.png"),
        (PHONE, "console-phone.png"),
    ] {
        browser.emulate(window).await;
        visit(&browser, &console.url).await;
        shows(&browser, &card("counter:3"), "5 waiting, in this order").await;
        shows(&browser, &card("rendering"), "1 at the barrier").await;
        shows(&browser, &card("scheduler"), "node-7.eu-west").await;
        shows(&browser, &card("catalogue"), "orders on ").await;
        shows(&browser, &card("backup"), "not connected").await;
        browser.assert_fits().await;
        let paper = browser
            .run("return getComputedStyle(document.body).backgroundColor")
            .await;
        let expected = if window.dark {
            "rgb(19, 22, 26)"
        } else {
            "rgb(245, 242, 236)"
        };
        assert_eq!(paper, expected);
        browser.picture(&picture_folder(away.path()).join(name)).await;
        assert_eq!(browser.complaints().await, Vec::<String>::new());
    }
    waiting.abort_all();
    drop((writer, order, counter));
    leader.unlock().await.expect("the leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_is_reached_over_tls_with_a_password() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;
    let authority = Authority::new();
    let identity = authority.issue(&["localhost", "127.0.0.1"]);
    let path = |path: &std::path::Path| path.to_str().expect("text").to_owned();
    let (certificate, key) = (path(identity.certificate()), path(identity.key()));
    let password = [("LOCKKEEPER_CONSOLE_PASSWORD", "canary-bird-7")];
    let options = ["--tls-cert", &certificate, "--tls-key", &key];
    let console = Console::with_environment(&server, &options, &password).await;
    assert!(console.url.starts_with("https://"), "{}", console.url);
    let url = console.url.replace("https://", "https://anybody:canary-bird-7@");
    let Some(browser) = opened(DESK, &url).await else {
        return;
    };
    shows(&browser, &card("order:1"), JAVA_SHOWN).await;
    browser.click(&format!("{} button", card("order:1"))).await;
    browser.fill("#reason", "its machine is gone").await;
    browser.fill("#token", &console.token).await;
    browser.click("#confirmed").await;
    browser.click("#unlock-go").await;
    is_gone(&browser, &card("order:1")).await;
    assert!(!exists(&server, "order:1").await);
    assert!(!console.errors().contains("canary"));
}
