//! The operator's view of deployments of several servers: what `ls` lists, `watch` tells, and the console frees there.

use crate::freeing::{send, wish};
use crate::listing::listed;
use crate::stage::{Console, JAVA, SOON, ask_server, is_there};
use crate::watching::{next, watching};
use lockkeeper::{Error, Keeper, Lease, MutexGuard};
use lockkeeper_testkit::{Process, RedisCluster, RedisServer, ReplicatedGroup, independent_masters, wait_until};
use redis::cmd;
use serde_json::Value;
use std::time::Duration;

/// Longer than any of these tests.
const LEASE: Duration = Duration::from_secs(600);

async fn lock(keeper: &Keeper, name: &str) -> MutexGuard {
    let mutex = keeper.mutex(name).lease(Lease::fixed(LEASE));
    mutex.lock().await.expect("it is free")
}

/// The owner that a server itself has on record.
async fn owner(server: &RedisServer, name: &str) -> String {
    let owners: Vec<String> = server.query(cmd("HKEYS").arg(name)).await;
    let [owner] = &owners[..] else {
        panic!("one holder of {name}: {owners:?}")
    };
    owner.clone()
}

#[track_caller]
fn assert_is_told(lock: &Value, guard: &MutexGuard, owner: &str) {
    assert_eq!(
        (&lock["kind"], &lock["state"]),
        (&"mutex".into(), &"held".into()),
        "{lock}"
    );
    let holders = lock["holders"].as_array().expect("holders");
    assert_eq!((holders.len(), &holders[0]["owner"]), (1, &owner.into()), "{lock}");
    assert_eq!(lock["token"], guard.token().get(), "{lock}");
    let left = holders[0]["ttl_ms"].as_u64().expect("a time left");
    let lease = u64::try_from(LEASE.as_millis()).expect("short");
    // A fixed lease is held on to a little longer than it may be used.
    assert!((lease / 2..=lease + lease / 50).contains(&left), "{left} of {lease} ms");
}

/// The line that tells this of a name, whatever is told before.
async fn told(watch: &mut Process, change: &str, name: &str) -> Value {
    wait_until(&format!("{change}: {name}"), SOON, async || {
        let (what, lock) = next(watch).await;
        if what == change && lock["name"] == name {
            Ok(lock)
        } else {
            Err(lock)
        }
    })
    .await
}

/// Lists, watches and frees locks at an address. `at` is a server that has the state of the name, by its own commands.
async fn is_seen_and_freed(url: &str, at: impl AsyncFn(&str) -> Vec<usize>, servers: &[&RedisServer]) {
    let keeper = Keeper::connect(url).await.expect("a deployment");
    let names = ["order:1", "order:2", "order:3"];
    let mut guards = Vec::new();
    for name in names {
        guards.push(lock(&keeper, name).await);
    }
    let found = listed(url, &["order:*"]);
    assert_eq!(found.keys().collect::<Vec<_>>(), names);
    for (name, guard) in names.iter().zip(&guards) {
        for place in at(name).await {
            assert_is_told(&found[*name], guard, &owner(servers[place], name).await);
        }
    }

    let mut watch = watching(url, &["--json", "order:*"]);
    for name in names {
        told(&mut watch, "there", name).await;
    }
    let fourth = lock(&keeper, "order:4").await;
    let seen = told(&mut watch, "there", "order:4").await;
    assert_eq!(seen["token"], fourth.token().get());
    fourth.unlock().await.expect("held");
    told(&mut watch, "gone", "order:4").await;

    let console = Console::at(url, &["--pattern", "order:*"], &[]).await;
    let page = console.open();
    for (name, guard) in names.iter().zip(guards) {
        let wish = wish(&console, name).await;
        let answer = send(&console, &page, &wish, |_| {});
        assert_eq!(
            (answer.status, &answer.json()["freed"]),
            (200, &true.into()),
            "{answer:?}"
        );
        for place in at(name).await {
            assert!(!is_there(servers[place], name).await, "{name} is freed everywhere");
        }
        told(&mut watch, "gone", name).await;
        let late = guard.unlock().await;
        assert!(
            matches!(late, Err(Error::Lost(_) | Error::NotHeld)),
            "its holder has it no more: {late:?}"
        );
    }
    wait_until("the console sees it", SOON, async || {
        let view = console.ask("GET", "/api/locks", &[], None).json();
        if view["locks"] == Value::Array(Vec::new()) {
            Ok(())
        } else {
            Err(view)
        }
    })
    .await;
    assert!(listed(url, &["order:*"]).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_master_of_sentinels_and_the_one_after_it() {
    let group = ReplicatedGroup::start().await;
    let url = group.url();
    is_seen_and_freed(&url, async |_| vec![0], &[&group.nodes()[0]]).await;

    let mut watch = watching(&url, &["--json", "order:*"]);
    let console = Console::at(&url, &[], &[]).await;
    let page = console.open();
    ask_server(&group.nodes()[0], &["HSET", "order:before", JAVA, "1"]).await;
    told(&mut watch, "there", "order:before").await;
    let new = group.fail_over().await;
    ask_server(&group.nodes()[new], &["HSET", "order:after", JAVA, "1"]).await;
    told(&mut watch, "there", "order:after").await;
    let wish = wish(&console, "order:after").await;
    let answer = wait_until("freed on the new master", SOON, async || {
        let answer = send(&console, &page, &wish, |_| {});
        if answer.status == 200 { Ok(answer) } else { Err(answer) }
    })
    .await;
    assert_eq!(answer.json()["freed"], true);
    assert!(!is_there(&group.nodes()[new], "order:after").await);
    told(&mut watch, "gone", "order:after").await;
    assert!(listed(&url, &["order:after"]).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_masters_of_a_cluster() {
    let cluster = RedisCluster::start(3, false).await;
    let masters: Vec<_> = cluster.nodes().collect();
    let at = async |name: &str| vec![cluster.first_master_of(cluster.slot(name).await)];
    is_seen_and_freed(&cluster.url(), at, &masters).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_whole_and_without_one_of_its_masters() {
    let (masters, url) = independent_masters(3);
    let places: Vec<_> = masters.iter().collect();
    is_seen_and_freed(&url, async |_| vec![0, 1, 2], &places).await;
    masters[0].kill();
    is_seen_and_freed(&url, async |_| vec![1, 2], &places).await;
}

/// What others wrote there and a majority cannot carry is shown, and the console says why it does not free it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_quorum_cannot_carry_is_not_freed_and_the_reason_told() {
    let (masters, url) = independent_masters(3);
    for master in &masters {
        ask_server(master, &["HSET", "prices", "mode", "read", JAVA, "1"]).await;
        ask_server(master, &["PEXPIRE", "prices", "600000"]).await;
    }
    assert_eq!(listed(&url, &[])["prices"]["kind"], "read-write lock");
    let console = Console::at(&url, &[], &[]).await;
    let page = console.open();
    let wish = wish(&console, "prices").await;
    let answer = send(&console, &page, &wish, |_| {});
    assert_eq!(answer.status, 422, "{answer:?}");
    let detail = answer.json()["detail"].to_string();
    assert!(detail.contains("is not supported on this deployment: "), "{detail}");
    for master in &masters {
        assert!(is_there(master, "prices").await);
    }
}
