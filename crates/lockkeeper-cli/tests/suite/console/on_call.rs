//! What an operator sees and can do in the browser when things go wrong.

use super::fixture::{Console, JAVA, MARKUP, TIMEOUT, execute, holder, lockkeeper};
use super::page::{DESK, open_browser, property, row, wait_for_text, wait_until_gone};
use lockkeeper::Keeper;
use lockkeeper_testkit::browser::Browser;
use lockkeeper_testkit::{PostgresServer, Process, RedisServer, wait_until};
use std::time::Duration;

const ENTER: &str = "\u{e007}";
const TAB: &str = "\u{e004}";

async fn focused(browser: &Browser) -> String {
    let id = browser.run("return document.activeElement.id").await;
    id.as_str().expect("text").to_owned()
}

#[test(long, multi_thread)]
async fn a_frozen_console_is_stale_and_a_sent_unlock_cannot_be_cancelled() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "job", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    browser.click(&format!("{} .unlock", row("job"))).await;
    browser.fill("#reason", "its machine is gone").await;
    browser.fill("#token", &console.token).await;
    browser.click("#confirmed").await;

    console.process.freeze();
    wait_for_text(&browser, "#link", "stale").await;
    browser.click("#unlock-go").await;
    assert_eq!(
        browser
            .run("return document.querySelector('#unlock-cancel').disabled")
            .await,
        true
    );

    console.process.thaw();
    wait_for_text(&browser, "#notice", "Freed job").await;
    wait_for_text(&browser, "#link", "live").await;
}

#[test(long, multi_thread)]
async fn a_server_that_returns_empty_shows_no_old_lock_as_live() {
    let server = RedisServer::start();
    let fill = "for n = 1, 2000 do redis.call('HSET', 'order:' .. n, ARGV[1], 1) end
        for n = 1, 100000 do redis.call('SET', 'cache:' .. n, 'x') end";
    execute(&server, &["EVAL", fill, "0", JAVA]).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    server.kill();
    wait_for_text(&browser, "#link", "stale").await;
    server.restart_empty();

    wait_for_text(&browser, "#link", "live").await;
    assert_eq!(browser.text("#count").await, "0 in total, 0 held");
}

#[test(long, multi_thread)]
async fn many_pages_do_not_block_an_unlock() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "job", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    browser
        .run("window.others = [1, 2, 3, 4, 5, 6].map(() => window.open('/', '_blank', 'popup'))")
        .await;
    let all_live = "return others.every((other) => other.document.querySelector('#link')?.textContent === 'live')";
    wait_until("seven live pages", TIMEOUT, async || {
        browser.run(all_live).await == true
    })
    .await;

    browser.click(&format!("{} .unlock", row("job"))).await;
    browser.fill("#reason", "its machine is gone").await;
    browser.fill("#token", &console.token).await;
    browser.click("#confirmed").await;
    browser.click("#unlock-go").await;
    wait_for_text(&browser, "#notice", "Freed job").await;
}

#[test(long, multi_thread)]
async fn one_crashed_holder_is_freed_by_keyboard() {
    let server = RedisServer::start();
    let permit = ["--as", "permit", "--permits", "3", "--lease", "10m"];
    let healthy = holder(&server, &permit, "exports").await;
    let crashed = holder(&server, &permit, "exports").await;
    let crashed_pid = crashed.pid();
    drop(crashed);

    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    wait_for_text(&browser, &row("exports"), "not connected").await;

    // The crashed holder comes first, and the space bar chooses it.
    browser.run("document.querySelector('.unlock').focus()").await;
    browser.press(ENTER).await;
    browser
        .press(&format!(
            " {TAB}its machine is gone{TAB}{}{TAB} {TAB}{ENTER}",
            console.token
        ))
        .await;

    wait_for_text(&browser, "#notice", &format!("(pid {crashed_pid})")).await;
    assert_eq!(focused(&browser).await, "notice");
    wait_for_text(&browser, &row("exports"), "2 free").await;
    browser.click(&format!("{} .expand", row("exports"))).await;
    wait_for_text(&browser, &row("exports"), &format!("(pid {})", healthy.pid())).await;
}

#[test(long, multi_thread)]
async fn a_killed_holder_does_not_look_healthy_to_a_user_that_may_not_list_clients() {
    let server = RedisServer::builder()
        .user("guest", "on >secret ~* &* +@all -client")
        .start();
    drop(holder(&server, &["--lease", "10m"], "report").await);

    let console = Console::at(&format!("redis://guest:secret@{}", server.address()), &[], &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    wait_for_text(&browser, &row("report"), "connection unknown").await;
}

#[test(long, multi_thread)]
async fn the_details_of_many_holders_begin_with_the_dead_one() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let semaphore = keeper.semaphore("exports").permits(60);
    let mut permits = Vec::new();
    for _ in 0..59 {
        permits.push(semaphore.acquire().await.unwrap());
    }
    drop(
        holder(
            &server,
            &["--as", "permit", "--permits", "60", "--lease", "10m"],
            "exports",
        )
        .await,
    );

    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    browser.click(&format!("{} .expand", row("exports"))).await;

    wait_for_text(&browser, ".details li", "not connected").await;
}

#[test(long, multi_thread)]
async fn the_dialog_keeps_the_focus_when_holders_leave() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let semaphore = keeper.semaphore("exports").permits(3);
    let mut permits = Vec::new();
    for _ in 0..3 {
        permits.push(semaphore.acquire().await.unwrap());
    }
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    browser.click(&format!("{} .unlock", row("exports"))).await;

    // The focus begins on the first holder, without choosing it.
    let first = property(&browser, "#unlock-choice :focus", "value").await;
    let holders = keeper.inspect("exports").await.unwrap().holders;
    let first = holders.iter().find(|holder| first == holder.owner_hash()).unwrap();
    keeper.force_unlock_holder("exports", &first.owner).await.unwrap();
    wait_for_text(&browser, "#unlock-choice label", ": gone").await;
    let is_on_second = "return document.activeElement.matches('#unlock-choice label:nth-child(2) input')";
    assert_eq!(browser.run(is_on_second).await, true);

    permits.clear();
    wait_for_text(&browser, "#unlock-error", "have changed").await;
    assert_eq!(focused(&browser).await, "unlock-error");
}

#[test(long, multi_thread)]
async fn a_detached_hold_is_shown_by_its_note_as_text() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let guard = keeper.mutex("draft").lock().await.unwrap();
    guard.detach_with_note(Duration::from_mins(10), MARKUP).await.unwrap();

    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    wait_for_text(&browser, &row("draft"), &format!("{MARKUP} (detached)")).await;
    assert!(!browser.text(&row("draft")).await.contains("connect"));
}

#[test(long, multi_thread)]
async fn names_can_be_found_and_told_apart() {
    let server = RedisServer::start();
    let names = ["a b", "a  b", " a b", "a b ", "a\u{a0}b", "lock:订单:上海仓库"];
    for name in names {
        execute(&server, &["HSET", name, JAVA, "1"]).await;
    }
    let console = Console::start(&server, &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    let shown =
        "return new Set([...document.querySelectorAll('tbody .lock .name')].map((name) => name.innerText)).size";
    assert_eq!(browser.run(shown).await, names.len());

    browser.click("#pattern").await;
    browser.press(&format!("上海{ENTER}")).await;
    wait_until_gone(&browser, &row("a b")).await;
    wait_for_text(&browser, "tbody th", "lock:订单:上海仓库").await;
}

#[test(long, multi_thread)]
async fn a_killed_holder_on_postgres_shows_when_its_session_was_renewed() {
    let url = PostgresServer::shared().await.fresh_url();
    let mut command = lockkeeper(&url);
    command.args(["run", "job", "--", "sh", "-c", "echo started; cat"]);
    let mut holder = Process::from_command(command).expect("a process");
    holder
        .line_starting_with("started", TIMEOUT)
        .await
        .expect("it has the lock");

    let console = Console::at(&url, &[], &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };
    browser.click(&format!("{} .expand", row("job"))).await;
    wait_for_text(&browser, &row("job"), "cannot tell whether it is connected").await;
    wait_for_text(&browser, &format!("{} .holder", row("job")), ", renewed").await;

    holder.kill().expect("it runs");
    wait_for_text(&browser, &format!("{} .holder .alarm", row("job")), "not renewed for").await;
}

#[test(long, multi_thread)]
async fn a_fixed_lease_on_postgres_does_not_get_the_time_of_its_session() {
    let url = PostgresServer::shared().await.fresh_url();
    let keeper = Keeper::connect(&url).await.unwrap();
    let lease = lockkeeper::Lease::fixed(Duration::from_mins(10));
    let _guard = keeper.mutex("job").lease(lease).lock().await.unwrap();

    let console = Console::at(&url, &[], &[]).await;
    let Some(browser) = open_browser(DESK, &console.url).await else {
        return;
    };

    assert_eq!(browser.text("tbody .left").await, "in session");
    browser.click(&format!("{} .expand", row("job"))).await;
    wait_for_text(&browser, &row("job"), "owner=").await;
    let details = browser.text(".details").await;
    assert!(!details.contains(" left"), "{details}");
}
