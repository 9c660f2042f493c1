//! The HTTP contract.

use crate::fixture::{SOON, ask, buy, metrics_of, restock, start, start_process, start_run};
use lockkeeper_testkit::wait_until;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[test(stores)]
async fn responses_report_sales_and_remaining_stock() {
    let service = start(|_| {}).await;
    let at = service.address();
    restock(at, 2).await;

    let first = buy(at, "mutex").await;
    assert_eq!(first.status, 200);
    assert_eq!(first.content_type, "application/json");
    let ticket = first.json();
    assert_eq!(ticket["strategy"], "mutex");
    assert_eq!(ticket["left"], 1);

    let second = buy(at, "mutex").await.json();
    assert!(second["token"].as_u64() > Some(0), "{second}");
    assert!(second["waited_us"].is_u64(), "{second}");

    buy(at, "fair").await.assert_problem(409, "sold-out");
    let stock = ask(at, "GET", "/api/v1/stock", None).await;
    assert_eq!(
        stock.json(),
        json!({"stock": 2, "left": 0, "sold": 2, "oversold": 0, "lost_updates": 0})
    );
    service.stop().await;
}

#[test(stores)]
async fn a_coupon_is_taken_under_the_lock_of_its_number() {
    const COUPONS_PER_ID: u64 = 100;
    let service = start(|arguments| arguments.wait = Duration::from_millis(500)).await;
    let at = service.address();
    let take = async |id: u32| ask(at, "GET", &format!("/api/v1/coupon/add?coupon_id={id}"), None).await;

    let first = take(7).await.json();
    assert_eq!(first["coupon_id"], 7);
    assert_eq!(first["left"], COUPONS_PER_ID - 1);

    // While the lock of id 7 is held, only other ids are served.
    let guard = service.keeper().mutex("lock:coupon:7").lock().await.expect("the lock");
    let busy = take(7).await;
    busy.assert_problem(409, "lock-timeout");
    assert_eq!(busy.retry_after.as_deref(), Some("1"));
    assert_eq!(take(8).await.status, 200);

    guard.unlock().await.expect("freed");
    let second = take(7).await.json();
    assert_eq!(second["left"], COUPONS_PER_ID - 2);

    let head = ask(at, "HEAD", "/api/v1/coupon/add?coupon_id=7", None).await;
    assert_eq!(head.status, 405);
    let third = take(7).await.json();
    assert_eq!(third["left"], COUPONS_PER_ID - 3, "HEAD uses up no coupon");

    // An id is a number from 1 to 10,000, and the only parameter.
    for bad in [
        "coupon_id=0",
        "coupon_id=10001",
        "coupon_id=x",
        "",
        "coupon_id=1&more=2",
    ] {
        let answer = ask(at, "GET", &format!("/api/v1/coupon/add?{bad}"), None).await;
        answer.assert_problem(400, "bad-request");
    }

    service.stop().await;
}

#[test(stores)]
async fn invalid_requests_are_rejected_with_a_reason() {
    let service = start(|_| {}).await;
    let at = service.address();

    // The stock is a number up to ten million, alone in a JSON body of at most 4 KiB.
    let put = async |body: serde_json::Value| ask(at, "PUT", "/api/v1/stock", Some(&body)).await;
    put(json!({"left": -1})).await.assert_problem(400, "bad-request");
    put(json!({"left": 1, "right": 2}))
        .await
        .assert_problem(400, "bad-request");
    put(json!({"left": 10_000_001}))
        .await
        .assert_problem(400, "bad-request");
    put(json!({"left": "x".repeat(5_000)}))
        .await
        .assert_problem(413, "too-large");
    ask(at, "PUT", "/api/v1/stock", None)
        .await
        .assert_problem(415, "wrong-media-type");

    ask(at, "PATCH", "/api/v1/stock", None)
        .await
        .assert_problem(405, "method-not-allowed");
    ask(at, "GET", "/api/v1/nothing", None)
        .await
        .assert_problem(404, "not-found");
    ask(at, "GET", "/assets/nothing.js", None)
        .await
        .assert_problem(404, "not-found");

    let bogus = buy(at, "bogus").await;
    bogus.assert_problem(400, "bad-request");
    assert!(bogus.text.contains("read-write"), "it names what there is: {bogus:?}");

    // An order needs some stock, at most 1,000 concurrent buyers, and known strategies without repetition.
    for order in [
        json!({"stock": 0, "requests": 1, "concurrency": 1, "strategies": ["none"]}),
        json!({"stock": 1, "requests": 1, "concurrency": 1_001, "strategies": ["none"]}),
        json!({"stock": 1, "requests": 1, "concurrency": 1, "strategies": []}),
        json!({"stock": 1, "requests": 1, "concurrency": 1, "strategies": ["none", "none"]}),
        json!({"stock": 1, "requests": 1, "concurrency": 1, "strategies": ["<b>"]}),
    ] {
        start_run(at, &order).await.assert_problem(400, "bad-request");
    }

    ask(at, "DELETE", "/api/v1/runs/current", None)
        .await
        .assert_problem(404, "no-run");

    service.stop().await;
}

#[test(stores)]
async fn a_full_shop_turns_buyers_away_at_once() {
    let service = start(|arguments| arguments.max_waiters = 1).await;
    let at = service.address();

    // One buyer waits for a lock that the test holds, which fills the shop.
    let guard = service
        .keeper()
        .mutex("lock:ticket:mutex")
        .lock()
        .await
        .expect("the lock");
    let waiting = tokio::spawn(buy(at, "mutex"));
    wait_until("a buyer waits", SOON, async || service.buyers() == 1).await;

    let away = buy(at, "mutex").await;
    away.assert_problem(429, "too-many-waiters");
    assert_eq!(away.retry_after.as_deref(), Some("1"));

    guard.unlock().await.expect("freed");
    assert_eq!(waiting.await.expect("no panic").status, 200);
    assert_eq!(buy(at, "mutex").await.status, 200);

    service.stop().await;
}

#[test(stores)]
async fn a_timed_out_request_leaves_the_queue() {
    let service = start(|arguments| arguments.request_timeout = Duration::from_millis(50)).await;
    let guard = service
        .keeper()
        .fair_mutex("lock:ticket:fair")
        .lock()
        .await
        .expect("the lock");

    let late = buy(service.address(), "fair").await;
    late.assert_problem(503, "timed-out");
    assert_eq!(late.retry_after.as_deref(), Some("5"));

    wait_until("nobody is left", SOON, async || service.buyers() == 0).await;
    wait_until("the queue is empty", SOON, async || {
        let found = service.keeper().inspect("lock:ticket:fair").await.expect("an answer");
        if found.waiting.is_empty() { Ok(()) } else { Err(found) }
    })
    .await;

    guard.unlock().await.expect("freed");
    service.stop().await;
}

#[test(stores)]
async fn pages_of_other_sites_may_not_use_the_api() {
    let service = start(|_| {}).await;

    // A browser says in `Sec-Fetch-Site` where a request comes from. `none` means the user's own navigation.
    for (site, status) in [
        ("cross-site", 403),
        ("same-site", 403),
        ("same-origin", 200),
        ("none", 200),
    ] {
        let headers = format!("host: localhost\r\nsec-fetch-site: {site}\r\n");
        let text = ask_plainly(service.address(), "/api/v1/stock", &headers).await;
        assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{site}: {text}");
    }

    service.stop().await;
}

/// Sends a `GET` with these headers and `connection: close`, and returns the raw response.
async fn ask_plainly(address: SocketAddr, path: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("connected");
    let request = format!("GET {path} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("an answer");
    text
}

/// Guards against DNS rebinding, where another site points its own name at this machine.
#[test(stores)]
async fn only_the_services_own_names_are_answered() {
    let service = start(|arguments| arguments.hosts = vec!["shop.example".to_owned()]).await;

    for (host, status) in [
        ("localhost", 200),
        ("127.0.0.1:80", 200),
        ("shop.example", 200),
        ("evil.example", 421),
        ("127.0.0.1.evil.example", 421),
    ] {
        for (address, path) in [
            (service.address(), "/"),
            (service.address(), "/api/v1/stock"),
            (service.metrics_address(), "/metrics"),
        ] {
            let text = ask_plainly(address, path, &format!("host: {host}\r\n")).await;
            assert!(
                text.starts_with(&format!("HTTP/1.1 {status} ")),
                "{host} {path}: {text}"
            );
        }
    }

    service.stop().await;
}

#[test(stores)]
async fn liveness_is_independent_of_readiness() {
    let redis = lockkeeper_testkit::RedisServer::start();
    let service = start(|arguments| arguments.stores = crate::fixture::on_redis(&redis.url())).await;
    let at = service.address();
    assert_eq!(ask(at, "GET", "/health/live", None).await.status, 204);
    assert_eq!(ask(at, "GET", "/health/ready", None).await.status, 204);

    redis.kill();
    let ill = ask(at, "GET", "/health/ready", None).await;
    ill.assert_problem(503, "not-ready");
    assert!(ill.text.contains("lock server"), "{ill:?}");
    assert_eq!(ask(at, "GET", "/health/live", None).await.status, 204);

    service.stop().await;
}

#[test(stores)]
async fn metrics_have_a_port_of_their_own() {
    // Metrics are global to a process, so use a separate one that other tests cannot affect.
    let (mut process, at) = start_process(&[]).await;
    let metrics = metrics_of(&mut process).await;
    assert_eq!(buy(at, "mutex").await.status, 200);

    // Neither port serves the paths of the other.
    ask(at, "GET", "/metrics", None).await.assert_problem(404, "not-found");
    ask(metrics, "GET", "/api/v1/stock", None)
        .await
        .assert_problem(404, "not-found");

    // The metrics count the one sale.
    let text = ask(metrics, "GET", "/metrics", None).await.text;
    for part in [
        "flash_sale_purchases_total{strategy=\"mutex\",result=\"sold\"}",
        "http_request_duration_seconds_bucket{route=\"/api/v1/ticket/sell\"",
        "lockkeeper_acquired_total 1\n",
        "lockkeeper_wait_seconds_bucket{le=\"+Inf\"} 1\n",
        "flash_sale_waiting 0",
    ] {
        assert!(text.contains(part), "{part} in\n{text}");
    }
    assert!(
        !text.contains("strategy=mutex\""),
        "a label has the route, and not the query that a client chose"
    );
}

#[test(stores)]
async fn the_page_is_strict_and_asks_nothing_of_other_hosts() {
    let service = start(|_| {}).await;
    let at = service.address();

    let page = ask(at, "GET", "/", None).await;
    assert_eq!(page.status, 200);
    assert_eq!(page.content_type, "text/html; charset=utf-8");
    let policy = page.headers["content-security-policy"].to_str().expect("text");
    assert!(policy.starts_with("default-src 'none'; script-src 'self'"), "{policy}");
    assert!(!policy.contains("unsafe"), "{policy}");
    assert_eq!(page.headers["x-content-type-options"], "nosniff");

    // No asset names another host or inserts markup. SVG's namespace looks like a URL, but is never fetched.
    for name in ["style.css", "chart.js", "sale.js", "icon.svg", "page.html"] {
        let file = ask(at, "GET", &format!("/assets/{name}"), None).await;
        assert_eq!(file.status, 200, "{name}");
        let text = file.text.replace("http://www.w3.org/2000/svg", "");
        assert!(!text.contains("http:"), "{name}");
        assert!(!text.contains("https:"), "{name}");
        assert!(!text.contains("@import"), "{name}");
        assert!(!text.contains("innerHTML"), "{name}");
        assert!(!text.contains("insertAdjacentHTML"), "{name}");
    }

    service.stop().await;
}

#[test(stores)]
async fn the_description_in_the_tree_is_that_of_the_service() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json");
    let kept = std::fs::read_to_string(file).expect("the file");
    let made = flash_sale::app::description();
    assert!(
        kept.trim_end() == made.trim_end(),
        "renew it by: cargo run -p flash-sale -- openapi > {file}"
    );

    let service = start(|_| {}).await;
    let served = ask(service.address(), "GET", "/openapi.json", None).await;
    assert_eq!(
        served.json(),
        serde_json::from_str::<serde_json::Value>(&kept).expect("JSON")
    );

    // Each described path exists: an unsupported method gets 405 there, and not 404.
    let description = served.json();
    let paths = description["paths"].as_object().expect("paths");
    for path in paths.keys() {
        let answer = ask(service.address(), "PATCH", path, None).await;
        answer.assert_problem(405, "method-not-allowed");
    }

    service.stop().await;
}
