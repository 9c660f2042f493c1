//! The CLI on a Redis that also holds the application's own data.

use lockkeeper::{Keeper, Layout};
use lockkeeper_testkit::{RedisServer, independent_masters};
use redis::cmd;

use super::fixture::{Console, execute, exists, holder, run, text};
use super::listing::listed;
use super::unlock::{send_unlock, unlock_request};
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

/// Values of locks that are not UTF-8. The last is a string that Java has serialized, and the others are like rslock's.
const BINARY_OWNERS: [&[u8]; 4] = [
    b"\xffrrrr",
    b"\x9c\x01 r\xe2\x28\xa1\x00rrrr\xf0\x9f\x92rrrr\x80",
    b"\n\xfe\t\xfdrrrrrrrrrrrrrrr\r",
    b"\xac\xed\x00\x05t\x00\x248f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11",
];

async fn set_with_expiry(server: &RedisServer, name: &str, value: &[u8]) {
    let () = server
        .query(cmd("SET").arg(name).arg(value).arg("PX").arg(600_000))
        .await;
}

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

#[test(stores, multi_thread)]
async fn unlock_keeps_data_that_one_node_of_a_quorum_has() {
    let (nodes, url) = independent_masters(3);
    execute(&nodes[0], &["HSET", "stock", "apples", "3"]).await;
    execute(&nodes[0], &["HSET", "cart", "apples", "3", "pears", "1"]).await;
    execute(&nodes[0], &["PEXPIRE", "cart", "600000"]).await;
    // A quorum does not wait for its slowest node, but now it needs the one with the data.
    nodes[2].kill();

    for (options, name) in [(&[][..], "stock"), (&[], "cart"), (&["--foreign"], "cart")] {
        let output = run(&url, &[&["unlock", "--force", name], options].concat());

        assert_eq!(output.status.code(), Some(exit::FAILURE), "{output:?}");
        assert!(exists(&nodes[0], name).await, "{output:?}");
    }
}

/// Writes each binary lock to `servers`, and checks that `unlock` removes it, but only with `--foreign`.
async fn assert_binary_locks_are_freed(url: &str, servers: &[RedisServer]) {
    for owner in BINARY_OWNERS {
        for server in servers {
            set_with_expiry(server, "a", owner).await;
        }

        let rejected = run(url, &["unlock", "--force", "a"]);
        assert_eq!(rejected.status.code(), Some(exit::FAILURE), "{rejected:?}");

        let output = run(url, &["unlock", "--force", "--foreign", "--json", "a"]);
        assert!(text(&output.stdout).contains(r#""freed":true"#), "{output:?}");
        for server in servers {
            assert!(!exists(server, "a").await, "{output:?}");
        }
    }
}

#[test(wire, multi_thread)]
async fn unlock_frees_a_lock_with_a_binary_value() {
    let server = RedisServer::start();
    assert_binary_locks_are_freed(&server.url(), &[server]).await;
}

#[test(stores, multi_thread)]
async fn unlock_frees_a_lock_with_a_binary_value_on_a_quorum() {
    let (nodes, url) = independent_masters(3);
    // The CLI may exit before the slowest of three nodes has run the release, but it must wait for both of two.
    nodes[2].kill();

    assert_binary_locks_are_freed(&url, &nodes[..2]).await;

    // A key on only one of them has no majority, but blocks the lock.
    assert_binary_locks_are_freed(&url, &nodes[..1]).await;
}

#[test(wire, multi_thread)]
async fn the_console_frees_a_lock_with_a_binary_value() {
    let server = RedisServer::start();
    set_with_expiry(&server, "a", BINARY_OWNERS[1]).await;
    let console = Console::start(&server, &["--foreign"]).await;

    let response = send_unlock(&console, &console.open(), &unlock_request(&console, "a").await);

    assert_eq!(response.status, 200, "{response:?}");
    assert!(!exists(&server, "a").await);
}

#[test(wire, multi_thread)]
async fn unlock_keeps_binary_data() {
    let server = RedisServer::start();
    let () = server.query(cmd("SET").arg("lasting").arg(BINARY_OWNERS[0])).await;
    set_with_expiry(&server, "picture", b"\x89PNG\r\n and the rest of a picture").await;

    for name in ["lasting", "picture"] {
        let output = run(&server.url(), &["unlock", "--force", "--foreign", name]);

        assert_eq!(output.status.code(), Some(exit::FAILURE), "{output:?}");
        assert!(text(&output.stderr).contains("is a string"), "{output:?}");
        assert!(exists(&server, name).await, "{name}");
    }
}

#[test(wire, multi_thread)]
async fn a_binary_value_is_no_owner_id_for_the_library() {
    let server = RedisServer::start();
    set_with_expiry(&server, "a", BINARY_OWNERS[0]).await;
    let builder = Keeper::builder().layout(Layout::Plain);
    let keeper = builder.connect(&server.url()).await.unwrap();
    let found = keeper.inspect("a").await.unwrap();

    assert!(!keeper.force_unlock_holder("a", &found.holders[0].owner).await.unwrap());
    assert!(keeper.force_unlock("a").await.unwrap());
}
