//! The CLI on a Redis that also holds the application's own data.

use lockkeeper_testkit::RedisServer;

use super::fixture::{execute, exists, holder, run, text};
use super::listing::listed;
use crate::exit;

const SECRET: &str = "4242424242";

/// Each of these keys could be a lock or a semaphore of another library.
const DATA: [&[&str]; 6] = [
    &["SET", "session", r#"{"card":4242424242}"#, "EX", "3600"],
    &["SET", "pair", "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:4242424242"],
    &["SET", "code", SECRET, "EX", "3600"],
    &["SET", "counter", SECRET],
    &["SET", "page", "<p>card 4242424242</p>"],
    &["HSET", "views", SECRET, "12"],
];

async fn server_with_data() -> RedisServer {
    let server = RedisServer::start();
    for words in DATA {
        execute(&server, words).await;
    }
    server
}

#[test(wire, multi_thread)]
async fn foreign_strings_are_listed_only_on_request() {
    let server = server_with_data().await;
    let _hash = holder(&server, &[], "hash").await;
    let _plain = holder(&server, &["--layout", "plain"], "plain").await;
    let job = ["run", "--layout", "plain", "--once-per", "1h", "job", "--", "true"];
    assert!(run(&server.url(), &job).status.success());

    let names = |words| listed(&server.url(), words).into_keys().collect::<Vec<_>>();
    assert_eq!(names(&["--limit", "3"]), ["hash", "job", "plain"]);
    assert_eq!(names(&[]), ["hash", "job", "plain"]);
    assert_eq!(
        names(&["--foreign"]),
        ["code", "counter", "hash", "job", "pair", "plain", "session"]
    );

    // A foreign string may be the application's data, so its value is never printed.
    for words in [
        &["ls", "--json", "--foreign", "session"][..],
        &["show", "--json", "--foreign", "session"],
        &["unlock", "--force", "--json", "--foreign", "session"],
    ] {
        let printed = text(&run(&server.url(), words).stdout);
        assert!(printed.contains("held_ms"), "{printed}");
        assert!(!printed.contains(SECRET), "{printed}");
    }
}

#[test(wire, multi_thread)]
async fn unlock_removes_only_what_show_calls_a_lock() {
    let server = server_with_data().await;
    for name in DATA.map(|words| words[1]) {
        // By default, each key is data.
        let shown = text(&run(&server.url(), &["show", "--json", name]).stdout);
        assert!(shown.contains(r#""state":"set""#), "{shown}");
        assert!(!shown.contains(SECRET), "{shown}");

        let rejected = run(&server.url(), &["unlock", "--force", name]);
        assert_eq!(rejected.status.code(), Some(exit::FAILURE), "{rejected:?}");
        assert!(exists(&server, name).await, "{name}");

        // With `--foreign`, each counts as a mutex and is removed, except the plain number without an expiry.
        let shown = text(&run(&server.url(), &["show", "--foreign", name]).stdout);
        let is_lock = shown.contains("kind    mutex");
        run(&server.url(), &["unlock", "--force", "--foreign", name]);
        assert_eq!(is_lock, name != "counter", "{shown}");
        assert_eq!(exists(&server, name).await, !is_lock, "{name}");
    }
}

#[test(wire, multi_thread)]
async fn a_hash_of_several_numbers_is_never_unlocked() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "cart", "apples", "3", "pears", "1"]).await;
    execute(&server, &["PEXPIRE", "cart", "600000"]).await;

    let output = run(&server.url(), &["unlock", "--force", "--foreign", "cart"]);
    assert!(!output.status.success(), "{output:?}");
    assert!(exists(&server, "cart").await, "{output:?}");
}
