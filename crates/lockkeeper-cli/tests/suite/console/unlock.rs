//! Force unlock over HTTP: its requirements, its effect and its audit log.

use super::fixture::{Console, JAVA, Page, Response, TIMEOUT, execute, exists, holder, write_redisson_objects};
use crate::exit;
use lockkeeper_testkit::{RedisServer, wait_until};
use serde_json::{Value, json};

/// Builds the request that the page would send for a listed lock.
pub(crate) async fn unlock_request(console: &Console, name: &str) -> Value {
    let lock = wait_until("it is seen held", TIMEOUT, async || {
        let view = console.get("/api/locks").json();
        let locks = view["locks"].as_array().expect("locks");
        let found = locks
            .iter()
            .find(|lock| lock["name"] == name && lock["state"] != "free")
            .cloned();
        found.ok_or(view)
    })
    .await;

    json!({
        "name": name, "kind": lock["kind"], "holders_hash": lock["holders_hash"],
        "reason": "its machine is gone", "token": console.token, "confirmed": true,
    })
}

/// Sends the request as the page would.
pub(crate) fn send_unlock(console: &Console, page: &Page, unlock_request: &Value) -> Response {
    send_with_headers(console, unlock_request, &page_headers(console, page))
}

fn page_headers(console: &Console, page: &Page) -> Vec<(&'static str, String)> {
    vec![
        ("content-type", "application/json".to_owned()),
        ("x-lockkeeper-page", page.token.clone()),
        ("origin", console.origin().to_owned()),
        ("sec-fetch-site", "same-origin".to_owned()),
    ]
}

fn send_with_headers(console: &Console, unlock_request: &Value, headers: &[(&str, String)]) -> Response {
    let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    console.request("POST", "/api/unlock", &headers, Some(&unlock_request.to_string()))
}

/// The audit log, parsed from standard error.
pub(crate) fn records(console: &Console) -> Vec<Value> {
    console
        .errors()
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

#[test(wire, multi_thread)]
async fn a_lock_of_another_process_is_freed_and_the_reason_recorded() {
    let server = RedisServer::start();
    let mut victim = holder(&server, &[], "job").await;
    let console = Console::start(&server, &[]).await;
    let page = console.open();

    let unlock_request = unlock_request(&console, "job").await;
    let response = send_unlock(&console, &page, &unlock_request);

    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(response.json()["freed"], true);
    assert!(!exists(&server, "job").await);

    victim.close_input();
    let ended = victim.wait(TIMEOUT).await.expect("the holder notices the loss");
    assert_eq!(ended.code(), Some(exit::LOST));

    let [record] = &records(&console)[..] else {
        panic!("{}", console.errors())
    };
    assert_eq!(record["event"], "force-unlock");
    assert_eq!(record["outcome"], "freed");
    assert_eq!(record["name"], "job");
    assert_eq!(record["reason"], "its machine is gone");
    assert_eq!(record["holders"], json!([response.json()["holders"][0]["owner"]]));
    assert_eq!(
        record["owner_hashes"],
        json!([response.json()["holders"][0]["owner_hash"]])
    );
    assert_eq!(record["processes"][0]["program"], "sh");
    assert!(
        record["peer"].as_str().expect("a peer").starts_with("127.0.0.1:"),
        "{record}"
    );
    assert!(!console.errors().contains(&console.token));
}

#[test(wire, multi_thread)]
async fn every_kind_that_is_held_can_be_freed() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;
    let console = Console::start(&server, &["--foreign"]).await;
    let page = console.open();
    execute(&server, &["SET", "counted", "3"]).await;

    for name in ["order:1", "queue", "prices", "hand-written"] {
        let response = send_unlock(&console, &page, &unlock_request(&console, name).await);
        assert_eq!(response.status, 200, "{name} {response:?}");
        assert_eq!(response.json()["freed"], true, "{name} {response:?}");
        assert!(!exists(&server, name).await, "{name}");
    }

    // The held permit is added to the two available ones.
    let response = send_unlock(&console, &page, &unlock_request(&console, "permits").await);
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(response.json()["freed"], true, "{response:?}");
    let left: String = server.query(redis::cmd("GET").arg("permits")).await;
    assert_eq!(left, "3");

    let response = send_unlock(&console, &page, &unlock_request(&console, "counted").await);
    assert_eq!(response.status, 409, "nobody holds a number: {response:?}");
    assert!(exists(&server, "counted").await);
}

#[test(wire, multi_thread)]
async fn hundreds_of_permits_can_be_freed() {
    let server = RedisServer::start();
    let keeper = lockkeeper::Keeper::connect(&server.url()).await.unwrap();
    let semaphore = keeper.semaphore("pool").permits(600);
    let mut permits = Vec::new();
    for _ in 0..600 {
        permits.push(semaphore.acquire().await.unwrap());
    }
    let console = Console::start(&server, &[]).await;

    let response = send_unlock(&console, &console.open(), &unlock_request(&console, "pool").await);

    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(keeper.inspect("pool").await.unwrap().available_permits(), Some(600));
}

#[test(wire, multi_thread)]
async fn a_foreign_string_is_neither_listed_nor_freed_by_default() {
    let server = RedisServer::start();
    write_redisson_objects(&server).await;
    let console = Console::start(&server, &[]).await;

    // Only a console with `--foreign` lists the lock, so a second one builds the request.
    let mut request = unlock_request(&Console::start(&server, &["--foreign"]).await, "hand-written").await;
    request["token"] = console.token.clone().into();

    let response = send_unlock(&console, &console.open(), &request);
    assert_eq!(response.status, 409, "{response:?}");
    assert!(exists(&server, "hand-written").await);

    let view = console.get("/api/locks").body;
    assert!(view.contains("order:1"), "{view}");
    assert!(!view.contains("hand-written"), "{view}");
}

#[test(wire, multi_thread)]
async fn an_invalid_request_unlocks_nothing() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "job", JAVA, "1"]).await;
    execute(&server, &["PEXPIRE", "job", "600000"]).await;
    let console = Console::start(&server, &[]).await;
    let page = console.open();
    let good = unlock_request(&console, "job").await;

    let with = |field: &str, value: Value| {
        let mut unlock_request = good.clone();
        unlock_request[field] = value;
        unlock_request
    };

    // Each row spoils one field. The statuses mean: 400 bad name, 403 wrong token, 409 the lock differs from the
    // request, 422 invalid form. A reason may have at most 500 characters.
    for (unlock_request, status) in [
        (with("token", "0".repeat(32).into()), 403),
        (with("token", "".into()), 403),
        (with("reason", "".into()), 422),
        (with("reason", " \t\n".into()), 422),
        (with("reason", "x".repeat(501).into()), 422),
        (with("confirmed", false.into()), 422),
        (with("holders_hash", "0".repeat(16).into()), 409),
        (with("holders_hash", "".into()), 409),
        (with("kind", "fair mutex".into()), 409),
        (with("name", "".into()), 400),
        (with("other", 1.into()), 422),
        (with("reason", Value::Null), 422),
    ] {
        let response = send_unlock(&console, &page, &unlock_request);
        assert_eq!(response.status, status, "{unlock_request} {response:?}");
        assert_eq!(response.headers["content-type"], "application/problem+json");
    }

    // Each of these headers is replaced, or with `None` left out. 415 is a wrong media type, and 421 a wrong host.
    for (name, value, status) in [
        ("x-lockkeeper-page", None, 403),
        ("x-lockkeeper-page", Some("0"), 403),
        ("origin", None, 403),
        ("origin", Some("http://evil.example"), 403),
        ("origin", Some("null"), 403),
        ("sec-fetch-site", Some("cross-site"), 403),
        ("host", Some("evil.example"), 421),
        ("content-type", Some("text/plain"), 415),
        ("content-type", Some("application/x-www-form-urlencoded"), 415),
    ] {
        let mut headers = page_headers(&console, &page);
        headers.retain(|(known, _)| *known != name);
        if let Some(value) = value {
            headers.push((name, value.to_owned()));
        }

        let response = send_with_headers(&console, &good, &headers);
        assert_eq!(response.status, status, "{response:?}");
    }

    // The body may have at most 8 KiB.
    let response = send_unlock(&console, &page, &with("reason", "x".repeat(10_000).into()));
    assert_eq!(response.status, 413, "{response:?}");
    assert!(exists(&server, "job").await, "no refused request unlocked it");

    let records = records(&console);
    let outcomes: Vec<_> = records
        .iter()
        .map(|record| record["outcome"].as_str().expect("text"))
        .collect();
    assert!(outcomes.iter().all(|outcome| outcome.starts_with("refused")));
    assert!(outcomes.contains(&"refused: The token is wrong"));

    let response = send_unlock(&console, &page, &good);
    assert_eq!(response.status, 200, "the valid request succeeds");

    assert!(!exists(&server, "job").await);
}

/// The lock may change hands between the listing and the click. The new holder keeps it.
#[test(wire, multi_thread)]
async fn a_new_holder_is_not_unlocked() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "job", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let page = console.open();
    let unlock_request = unlock_request(&console, "job").await;

    execute(&server, &["DEL", "job"]).await;
    execute(&server, &["HSET", "job", &JAVA.replace(":42", ":43"), "1"]).await;

    let response = send_unlock(&console, &page, &unlock_request);
    assert_eq!(response.status, 409, "{response:?}");
    assert!(exists(&server, "job").await);
}

/// A name or a reason cannot forge a line of the audit log.
#[test(wire, multi_thread)]
async fn an_audit_record_is_always_one_line() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "job\n\"x\"", JAVA, "1"]).await;
    let console = Console::start(&server, &[]).await;
    let page = console.open();

    let mut unlock_request = unlock_request(&console, "job\n\"x\"").await;
    unlock_request["reason"] = "gone\n{\"event\":\"force-unlock\"}\u{1b}[2J".into();

    assert_eq!(send_unlock(&console, &page, &unlock_request).status, 200);
    let records = records(&console);
    assert_eq!(records.len(), 1);
    assert_eq!(records[0]["reason"], unlock_request["reason"]);
    assert!(!console.errors().contains('\u{1b}'));
}

#[test(wire, multi_thread)]
async fn a_console_that_only_reads_frees_nothing() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "job", JAVA, "1"]).await;
    let console = Console::start(&server, &["--read-only"]).await;
    let page = console.open();

    let view = console.get("/api/locks").json();
    assert_eq!(view["locks"][0]["can_unlock"], false);

    let unlock_request = unlock_request(&console, "job").await;
    assert_eq!(send_unlock(&console, &page, &unlock_request).status, 403);
    assert!(exists(&server, "job").await);
}

#[test(wire, multi_thread)]
async fn a_token_can_be_chosen() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "job", JAVA, "1"]).await;
    let token = [("LOCKKEEPER_CONSOLE_TOKEN", "chosen-by-the-operators")];
    let console = Console::with_environment(&server, &[], &token).await;
    let page = console.open();

    let mut unlock_request = unlock_request(&console, "job").await;
    unlock_request["token"] = token[0].1.into();
    assert_eq!(send_unlock(&console, &page, &unlock_request).status, 200);
}
