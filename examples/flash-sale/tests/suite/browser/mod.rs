//! Tests the page in a headless browser.
//!
//! To update the README's screenshots, run `FLASH_SALE_SCREENSHOTS=1 ./test --lanes long -p flash-sale browser`.

mod neighbours;
mod outages;

use crate::fixture::{SOON, buy, current_run, on_redis, start, start_run};
use flash_sale::sale::TICKET;
use flash_sale::service::Service;
use lockkeeper_testkit::browser::{Browser, Window};
use lockkeeper_testkit::{independent_masters, wait_until};
use serde_json::{Value, json};
use std::assert_matches;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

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

/// The timeout for a whole run of several sales.
const RUN_TIMEOUT: Duration = SOON.saturating_mul(4);

/// The folder for screenshots: the source tree if requested, otherwise a temporary one.
struct Pictures {
    folder: PathBuf,
    _away: Option<TempDir>,
}

impl Pictures {
    fn new() -> Self {
        if std::env::var_os("FLASH_SALE_SCREENSHOTS").is_some() {
            return Self {
                folder: concat!(env!("CARGO_MANIFEST_DIR"), "/screenshots").into(),
                _away: None,
            };
        }

        let away = tempfile::tempdir().expect("a folder");
        Self {
            folder: away.path().to_owned(),
            _away: Some(away),
        }
    }

    async fn take(&self, browser: &Browser, name: &str) {
        browser.picture(&self.folder.join(name)).await;
    }
}

/// Opens the service's page, and waits until it is connected. Returns `None` if no browser is installed.
async fn opened(window: Window, service: &Service) -> Option<Browser> {
    let browser = Browser::open(window).await?;
    browser.visit(&format!("http://{}/", service.address())).await;
    wait_until("the page is live", SOON, async || browser.text("#link").await == "live").await;
    Some(browser)
}

/// Chooses these strategies, and no others.
async fn choose(browser: &Browser, strategies: &[&str]) {
    browser
        .run(&format!(
            "for (const box of document.querySelectorAll('input[name=strategy]')) box.checked = {}.includes(box.value)",
            json!(strategies)
        ))
        .await;
}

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

/// Waits until the page shows that the run has finished.
async fn wait_for_end_of_run(browser: &Browser) {
    wait_until("the page shows the end", RUN_TIMEOUT, async || {
        let state = browser.text("#state").await;
        if state == "All sales have finished." {
            Ok(())
        } else {
            Err(state)
        }
    })
    .await;
}

/// The table's cell for a strategy, as a number.
async fn cell(browser: &Browser, strategy: &str, column: &str) -> u64 {
    let text = browser
        .text(&format!("tr[data-strategy={strategy}] td[data-column={column}]"))
        .await;
    text.replace(',', "")
        .parse()
        .unwrap_or_else(|_| panic!("{column} of {strategy}: \"{text}\""))
}

#[test(long)]
async fn the_page_starts_a_run_and_matches_the_api() {
    let service = start(|_| {}).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    let pictures = Pictures::new();

    browser.fill("#stock", "120").await;
    browser.fill("#requests", "170").await;
    browser.fill("#concurrency", "30").await;
    browser.click("#start").await;

    // Wait for a moment that makes a good screenshot.
    wait_until("one buyer holds a mutex, and several wait", RUN_TIMEOUT, async || {
        let script = "return { \
        lock: document.querySelector('#lock').textContent, \
        queued: document.querySelectorAll('#queue li').length, \
        served: document.querySelectorAll('#served li:not(.elsewhere)').length }";
        let seen = browser.run(script).await;

        // One sale alone is so short that a slow browser can miss it.
        let mutexes = ["lock:ticket:mutex", "lock:ticket:fenced", "lock:ticket:fair"];
        let is_mutex = mutexes.iter().any(|lock| seen["lock"] == *lock);
        if is_mutex && seen["queued"].as_u64() > Some(3) && seen["served"] == 1 {
            Ok(())
        } else {
            Err(seen)
        }
    })
    .await;
    browser.picture_above("#charts", &pictures.folder.join("top.png")).await;
    pictures.take(&browser, "running.png").await;

    wait_for_end_of_run(&browser).await;
    let run = current_run(service.address()).await;
    let laps = run["laps"].as_array().expect("laps");
    assert_eq!(laps.len(), 5, "the page preselects five strategies");

    // Each cell of the page's table has the API's figure.
    for lap in laps {
        let figures = &lap["figures"];
        let strategy = figures["strategy"].as_str().expect("a name");
        for column in [
            "requests",
            "stock",
            "sold",
            "oversold",
            "lost_updates",
            "sold_out",
            "turned_away",
            "failed",
        ] {
            assert_eq!(
                Value::from(cell(&browser, strategy, column).await),
                figures[column],
                "{column} of {strategy}"
            );
        }
    }

    assert!(cell(&browser, "none", "oversold").await > 0, "without protection");
    let red = browser
        .run("return getComputedStyle(document.querySelector('.ticket.colour-none .big b')).color")
        .await;
    assert_eq!(red, "rgb(207, 34, 46)", "what was oversold is red");

    // Each lap restocks, so the database has the figures of the last one.
    let sold_in_last_lap = laps.last().expect("one")["figures"]["sold"].clone();
    let books = service.stock().books(TICKET).await.expect("the books");
    assert_eq!(sold_in_last_lap, books.sold);

    browser.assert_fits().await;
    assert_eq!(browser.complaints().await, Vec::<String>::new());
    service.stop().await;
}

#[test(long)]
async fn it_is_readable_at_night_and_on_a_phone() {
    let service = start(|_| {}).await;
    let Some(phone) = opened(PHONE, &service).await else {
        return;
    };
    let Some(night) = opened(NIGHT, &service).await else {
        return;
    };

    let strategies = ["none", "optimistic", "mutex", "fenced", "fair"];
    let order = json!({"stock": 80, "requests": 120, "concurrency": 24, "strategies": strategies});
    assert_eq!(start_run(service.address(), &order).await.status, 202);

    // Both windows show a run that neither of them started.
    wait_for_end_of_run(&phone).await;
    wait_for_end_of_run(&night).await;

    phone.assert_fits().await;
    night.assert_fits().await;
    let paper = night
        .run("return getComputedStyle(document.body).backgroundColor")
        .await;
    assert_eq!(paper, "rgb(19, 22, 26)", "the background of the dark theme");

    let pictures = Pictures::new();
    pictures.take(&phone, "phone.png").await;
    pictures.take(&night, "night.png").await;
    assert_eq!(phone.complaints().await, Vec::<String>::new());
    service.stop().await;
}

#[test(long)]
async fn a_short_sale_is_readable_on_a_phone() {
    let service = start(|_| {}).await;
    let Some(phone) = opened(Window { width: 320, ..PHONE }, &service).await else {
        return;
    };

    let order = json!({"stock": 1, "requests": 1, "concurrency": 1, "strategies": ["optimistic"]});
    assert_eq!(start_run(service.address(), &order).await.status, 202);
    wait_for_end_of_run(&phone).await;

    let labels = "return [...document.querySelectorAll('#chart-sold text')].map((label) => label.textContent)";
    let labels: Vec<String> = serde_json::from_value(phone.run(labels).await).expect("texts");
    assert_eq!(labels.iter().collect::<BTreeSet<_>>().len(), labels.len(), "{labels:?}");
    assert_ne!(phone.text(".ticket header .say").await, "0 s");
    assert_eq!(
        phone.text("#ordered").await,
        "1 request for 1 ticket in each sale, 1 at once."
    );

    let is_in_view = "const right = (selector) => document.querySelector(selector).getBoundingClientRect().right;
        return right('td[data-column=oversold]') <= right('#figures .scroll')";
    assert_eq!(phone.run(is_in_view).await, true);

    let broken = "return [...document.querySelectorAll('thead th')].filter((heading) => {
            const range = new Range();
            range.selectNodeContents(heading);
            return range.getClientRects().length > heading.textContent.split(/[ /]/).length;
        }).map((heading) => heading.textContent)";
    assert_eq!(phone.run(broken).await, json!([]), "no word is broken over lines");

    service.stop().await;
}

#[test(long)]
async fn the_form_shows_the_order_of_the_run_until_the_user_changes_it() {
    let service = start(|_| {}).await;
    let order = json!({"stock": 7, "requests": 9, "concurrency": 2, "strategies": ["spin"]});
    assert_eq!(start_run(service.address(), &order).await.status, 202);
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    let fields = "return [...document.querySelectorAll('[type=number], :checked')].map((field) => field.value)";

    wait_for_end_of_run(&browser).await;
    assert_eq!(browser.run(fields).await, json!(["7", "9", "2", "spin"]));

    browser.fill("#stock", "55").await;
    assert_eq!(start_run(service.address(), &endless_run()).await.status, 202);
    wait_for_text(&browser, "#ordered", "90,000").await;
    assert_eq!(browser.run(fields).await, json!(["55", "9", "2", "spin"]));
    service.stop().await;
}

#[test(long)]
async fn a_sale_that_turns_buyers_away_says_so_on_its_card() {
    let service = start(|arguments| arguments.max_waiters = 2).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };

    let order = json!({"stock": 100, "requests": 100, "concurrency": 50, "strategies": ["mutex"]});
    assert_eq!(start_run(service.address(), &order).await.status, 202);
    wait_for_end_of_run(&browser).await;

    let turned_away = cell(&browser, "mutex", "turned_away").await;
    assert_eq!(
        browser.text(".verdict:not(.good)").await,
        format!("{turned_away} turned away")
    );
    service.stop().await;
}

#[test(long)]
async fn a_refusal_is_shown_and_a_run_can_be_stopped() {
    let service = start(|_| {}).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };

    // Turn off the browser's own validation, so that an invalid order reaches the service.
    choose(&browser, &["mutex"]).await;
    browser.run("document.querySelector('#order').noValidate = true").await;
    browser.fill("#stock", "0").await;
    browser.click("#start").await;
    wait_until("the refusal is shown", SOON, async || {
        browser.text("#error").await.contains("stock must be from 1")
    })
    .await;

    // A valid order clears the error. It is large enough to be still running when it is stopped.
    browser.fill("#stock", "90000").await;
    browser.fill("#requests", "90000").await;
    browser.click("#start").await;
    wait_until("it runs", SOON, async || {
        browser.text("#state").await.starts_with("Sale 1 of 1")
    })
    .await;
    assert_eq!(browser.text("#error").await, "");

    browser.click("#stop").await;
    wait_until("it stops", SOON, async || {
        browser.text("#state").await == "Stopped before the end."
    })
    .await;
    service.stop().await;
}

#[test(long)]
async fn unsupported_strategies_are_disabled_and_rejected() {
    let (_masters, url) = independent_masters(3);
    let service = start(|arguments| arguments.stores = on_redis(&url)).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };

    // The locks are on a quorum, which supports neither `fair`, `read-write` nor `semaphore`.
    let fair = "input[name=strategy][value=fair]";
    wait_until("it cannot be chosen", SOON, async || {
        let box_state = browser
            .run(&format!(
                "return [document.querySelector('{fair}').disabled, document.querySelector('{fair}').checked]"
            ))
            .await;
        if box_state == json!([true, false]) {
            Ok(())
        } else {
            Err(box_state)
        }
    })
    .await;

    assert_eq!(browser.text("#engine").await, "locks: quorum");
    let count_disabled = "return document.querySelectorAll('input[name=strategy]:disabled').length";
    assert_eq!(browser.run(count_disabled).await, 3);

    // Simulate a stale page on which the strategy is still enabled. One script also starts the run, because the next
    // view from the service disables the strategy again.
    browser
        .run(&format!(
            "const box = document.querySelector('{fair}');
            box.disabled = false;
            box.checked = true;
            document.querySelector('#start').click();"
        ))
        .await;
    wait_until("the refusal is shown", SOON, async || {
        let text = browser.text("#error").await;
        if text.contains("does not support that strategy") && text.contains("instead of fair") {
            Ok(())
        } else {
            Err(text)
        }
    })
    .await;

    // The other strategies still run.
    choose(&browser, &["none", "optimistic", "spin", "mutex", "fenced"]).await;
    browser.fill("#stock", "20").await;
    browser.fill("#requests", "30").await;
    browser.fill("#concurrency", "6").await;
    browser.click("#start").await;
    wait_for_end_of_run(&browser).await;

    assert_eq!(browser.text("#error").await, "");
    for strategy in ["optimistic", "spin", "mutex", "fenced"] {
        assert_eq!(cell(&browser, strategy, "sold").await, 20, "{strategy}");
        assert_eq!(cell(&browser, strategy, "failed").await, 0, "{strategy}");
    }
    browser.assert_fits().await;
    service.stop().await;
}

#[test(long)]
async fn names_with_markup_are_shown_as_they_are() {
    const NAME: &str = "<img src=x onerror=document.title='broken'>";
    let service = start(|arguments| arguments.think = Duration::from_millis(200)).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };

    // A slow run keeps the page's list of buyers on display.
    let order = json!({"stock": 500, "requests": 500, "concurrency": 2, "strategies": ["fair"]});
    assert_eq!(start_run(service.address(), &order).await.status, 202);
    let at = service.address();

    // One more buyer beside the run's own, with markup as its name.
    let buying = tokio::spawn(async move {
        for _ in 0..200 {
            let client = flash_sale::load::Client::new();
            let _ = client
                .send("POST", at, "/api/v1/ticket/sell?strategy=fair", Some(NAME), None)
                .await;
        }
    });

    wait_until("the name is on the page, as text", SOON, async || {
        let names = browser
            .run("return [...document.querySelectorAll('#queue li, #served li')].map((one) => one.textContent)")
            .await;
        if names
            .as_array()
            .is_some_and(|names| names.iter().any(|name| name == NAME))
        {
            Ok(())
        } else {
            Err(names)
        }
    })
    .await;

    // As markup, the name would have added an image and changed the title.
    let images = browser.run("return document.querySelectorAll('main img').length").await;
    assert_eq!(images, 0);
    assert_eq!(browser.run("return document.title").await, "Flash sale");

    buying.abort();
    service.stop().await;
}

#[test(long)]
async fn an_open_page_does_not_keep_the_service_from_stopping() {
    let service = start(|arguments| arguments.grace = SOON * 10).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    assert_eq!(buy(service.address(), "mutex").await.status, 200);

    tokio::time::timeout(SOON, service.stop())
        .await
        .expect("it stops before its grace is over");
    wait_until("the page says so", SOON, async || {
        browser.text("#link").await == "not connected"
    })
    .await;

    browser.click("#start").await;
    wait_until("starting a sale shows an error", SOON, async || {
        browser.text("#error").await.contains("does not answer")
    })
    .await;
}

#[test(long)]
async fn a_second_enter_does_not_undo_the_first() {
    const ENTER: &str = "\u{e007}";
    let service = start(|arguments| arguments.think = Duration::from_millis(200)).await;
    let Some(browser) = opened(DESK, &service).await else {
        return;
    };
    let count_clicks = "window.clicks = 0; document.addEventListener('click', () => clicks++)";
    browser.run(count_clicks).await;

    for (button, state, clicks) in [("start", "Sale 1 of", 1), ("stop", "Stopped", 2)] {
        browser
            .run(&format!("document.getElementById('{button}').focus()"))
            .await;
        browser.press(ENTER).await;
        wait_for_text(&browser, "#state", state).await;

        browser.press(ENTER).await;
        assert_eq!(browser.run("return clicks").await, clicks, "{button}");
        wait_for_text(&browser, "#state:focus", state).await;
    }
    service.stop().await;
}

#[test(long = [320_u32, 720, 1280])]
async fn the_counter_keeps_its_height_during_a_run(width: u32) {
    let service = start(|arguments| arguments.think = Duration::from_millis(20)).await;
    let window = Window {
        width,
        height: 568,
        dark: false,
    };
    let Some(browser) = opened(window, &service).await else {
        return;
    };
    let record = "const counter = document.querySelector('#counter');
        window.heights = new Set();
        new MutationObserver(() => {
            if (document.querySelector('#state').textContent.startsWith('Sale')) heights.add(counter.offsetHeight);
        }).observe(counter, { attributes: true, childList: true, subtree: true });";
    browser.run(record).await;

    let strategies = ["none", "mutex", "read-write", "semaphore", "fair"];
    let order = json!({"stock": 40, "requests": 60, "concurrency": 30, "strategies": strategies});
    assert_eq!(start_run(service.address(), &order).await.status, 202);
    wait_for_end_of_run(&browser).await;

    let heights: Vec<u32> = serde_json::from_value(browser.run("return [...heights]").await).expect("numbers");
    assert_matches!(heights[..], [height] if height > 0);
    service.stop().await;
}
