//! `lockkeeper ls`.

use super::fixture::{JAVA, JAVA_SHOWN, MARKUP, TIMEOUT, execute, holder, run, text, write_redisson_objects};
use crate::exit;
use lockkeeper::Keeper;
use lockkeeper_testkit::{Matcher, Proxy, RedisCluster, RedisServer, shell_quoted, wait_until};
use serde_json::Value;
use std::collections::BTreeMap;

pub(crate) fn listed(url: &str, words: &[&str]) -> BTreeMap<String, Value> {
    let output = run(url, &[&["ls", "--json"], words].concat());
    assert_eq!(output.status.code(), Some(0), "{output:?}");

    let lines = text(&output.stdout);
    let objects = lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    objects
        .map(|object| (object["name"].as_str().expect("a name").to_owned(), object))
        .collect()
}

#[test(wire, multi_thread)]
async fn a_holder_is_named_before_and_after_its_crash() {
    let server = RedisServer::start();
    let mut process = holder(&server, &["--lease", "10m"], "job").await;

    let first = || listed(&server.url(), &[])["job"]["holders"][0].clone();
    let alive = first();
    let pid = process.pid();
    assert_eq!(alive["process"]["pid"], pid, "{alive}");
    assert_eq!(alive["connected"], true, "{alive}");

    process.kill().expect("it runs");
    wait_until("it is not connected", TIMEOUT, async || first()["connected"] == false).await;

    let name = format!("(pid {pid}) for ");
    let hash = alive["owner_hash"].as_str().expect("text");
    for words in [&["ls"][..], &["show", "job"], &["unlock", "--force", "job"]] {
        let printed = text(&run(&server.url(), words).stdout);
        for part in ["sh on ", &name, "not connected", hash] {
            assert!(printed.contains(part), "{part} in {printed}");
        }
    }
}

#[test(wire, multi_thread)]
async fn a_waiter_is_named() {
    let server = RedisServer::start();
    let _holder = holder(&server, &[], "job").await;

    let url = format!("{}?client-name=orders", server.url());
    let mutex = Keeper::connect(&url).await.expect("a server").mutex("job");
    let waiting = tokio::spawn(async move { mutex.lock().await });

    wait_until("it waits", TIMEOUT, async || {
        listed(&server.url(), &[])["job"]["waiters"][0]["process"]["program"] == "orders"
    })
    .await;

    let pid = format!("(pid {})", std::process::id());
    for (words, start) in [(&["ls"][..], " orders on "), (&["show", "job"], "waiter  orders on ")] {
        let printed = text(&run(&server.url(), words).stdout);
        assert!(printed.contains(start), "{printed}");
        assert!(printed.contains(&pid), "{printed}");
    }
    waiting.abort();
}

#[test(wire, multi_thread)]
async fn redisson_objects_are_listed_with_their_kind() {
    let started = std::time::Instant::now();
    let server = RedisServer::start();
    write_redisson_objects(&server).await;

    let found = listed(&server.url(), &["--foreign"]);
    let kinds: Vec<_> = found
        .iter()
        .map(|(name, lock)| (name.as_str(), lock["kind"].as_str().expect("a kind")))
        .collect();
    assert_eq!(
        kinds,
        [
            (MARKUP, "mutex"),
            ("hand-written", "mutex"),
            ("order:1", "mutex"),
            ("permits", "semaphore"),
            ("prices", "read-write lock"),
            ("queue", "fair mutex"),
        ]
    );

    let lock = &found["order:1"];
    assert_eq!(lock["holders"][0]["owner"], JAVA);
    assert_eq!(lock["holders"][0]["holds"], 2);
    assert_eq!(lock["token"], 7);
    assert_eq!(found["hand-written"]["layout"], "plain");
    assert_eq!(found["prices"]["holders"][0]["mode"], "read");

    let waiters = found["queue"]["waiters"].as_array().expect("waiters");
    let owners: Vec<_> = waiters
        .iter()
        .map(|waiter| waiter["owner"].as_str().expect("text"))
        .collect();
    assert_eq!(
        owners,
        [&*JAVA.replace(":42", ":43"), "9d0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:7"]
    );

    assert_eq!(listed(&server.url(), &["order:*"]).len(), 1);
    assert_eq!(listed(&server.url(), &["--limit", "2"]).len(), 2);
    assert!(listed(&server.url(), &["nobody:*"]).is_empty());

    // Without `--foreign`, the lock "hand-written" is left out.
    let table = text(&run(&server.url(), &["ls"]).stdout);
    for part in [JAVA_SHOWN, "(2 holds)", "8f0c5b1e…:43", "1 acquired", "5 in total"] {
        assert!(table.contains(part), "{part} in {table}");
    }

    // The fixture's keys expire after 600 s.
    // untimed: the range grows with the elapsed time
    let mut seconds_left = 600 - started.elapsed().as_secs()..=600;
    assert!(
        seconds_left.any(|left| table.contains(&format!(" {left} s"))),
        "{table}"
    );
    assert!(!table.contains(JAVA), "the table shows no full owner id: {table}");

    assert!(text(&run(&server.url(), &["ls", "--limit", "2"]).stdout).contains("there are more (--limit)"));
    assert_eq!(
        run("redis://127.0.0.1:1", &["ls"]).status.code(),
        Some(exit::UNREACHABLE)
    );
    assert_eq!(run(&server.url(), &["ls", ""]).status.code(), Some(exit::USAGE));
}

#[test(wire, multi_thread)]
async fn a_name_cannot_draw_on_the_terminal() {
    let server = RedisServer::start();
    execute(&server, &["HSET", "a\u{1b}[2J\nb", JAVA, "1"]).await;
    let table = text(&run(&server.url(), &["ls"]).stdout);
    assert!(table.contains("a\\u{1b}[2J\\nb"), "{table}");
    assert!(!table.contains('\u{1b}'), "{table}");
}

#[test(stores, multi_thread)]
async fn every_master_of_a_cluster_is_listed() {
    let cluster = RedisCluster::start(3, false).await;
    let keeper = Keeper::connect(&cluster.url()).await.expect("a cluster");

    let mut guards = Vec::new();
    for number in 0..20 {
        let mutex = keeper.mutex(format!("order:{number}"));
        guards.push(mutex.lock().await.expect("it is free"));
    }

    assert_eq!(listed(&cluster.url(), &["order:*"]).len(), 20);
    drop(guards);
}

#[test(wire)]
fn a_holder_is_named_by_its_command_without_the_arguments() {
    let server = RedisServer::start();
    let show = format!("{} show --json job", shell_quoted(env!("CARGO_BIN_EXE_lockkeeper")));

    // The columns are the URL's query, the command, and the program name that `show` must report.
    for (query, words, expected) in [
        ("", &["--", "/usr/bin/env", "sh", "-c", &show][..], "env"),
        ("", &["--shell", "--", &format!("nice {show}")], "nice"),
        ("", &["--shell", "--", &format!("KEY=a/canary {show}")], "sh"),
        ("?client-name=orders", &["--shell", "--", &show], "orders"),
    ] {
        for start in [&["run", "job"][..], &["elect", "--once", "job"]] {
            let output = run(&(server.url() + query), &[start, words].concat());
            let shown: Value = serde_json::from_slice(&output.stdout).expect("JSON");
            assert_eq!(shown["holders"][0]["process"]["program"], expected, "{output:?}");
        }
    }
}

#[test(wire, multi_thread)]
async fn watch_fits_80_columns() {
    let server = RedisServer::start();
    let _holder = holder(&server, &[], "nightly:report").await;

    let mut command = super::fixture::lockkeeper(&server.url());
    command.arg("watch").stderr(std::process::Stdio::piped());
    let mut watch = lockkeeper_testkit::Process::from_command(command).expect("the CLI");

    for (start, part) in [("name", "waiters"), ("nightly:report", "mutex held  sh on")] {
        let line = start.to_owned() + &watch.line_starting_with(start, TIMEOUT).await.expect("a line");
        assert!(line.chars().count() <= 80, "{line}");
        assert!(line.contains(part), "{line}");
    }
}

/// Older servers need exponential time for a pattern with many stars.
#[test(wire, multi_thread)]
async fn the_server_never_matches_the_wildcards_of_a_search() {
    let server = RedisServer::start();
    for name in ["order:123!", "order:1234", "other:123!"] {
        execute(&server, &["HSET", name, JAVA, "1"]).await;
    }
    let proxy = Proxy::start(server.address());

    // If a `SCAN` had the wildcards, it would get no reply, and the listing would fail.
    let _wildcards = proxy.on(Matcher::command("SCAN").containing("?")).hold_replies();

    let found = listed(&proxy.url(), &["order:*?*?*?!"]);
    assert_eq!(found.keys().collect::<Vec<_>>(), ["order:123!"]);
}

#[test(wire, multi_thread)]
async fn a_quorum_is_listed_although_one_node_is_full() {
    let nodes = [(); 3].map(|()| RedisServer::start());
    let hosts = nodes.each_ref().map(|node| node.address().to_string());
    let mut only_client = nodes[0].connection().await;
    let mut limit = redis::cmd("CONFIG");
    limit.arg(("SET", "maxclients", 1));
    limit.exec_async(&mut only_client).await.unwrap();

    let output = run(&format!("quorum://{}", hosts.join(",")), &["ls"]);

    assert!(output.status.success(), "{output:?}");
}
