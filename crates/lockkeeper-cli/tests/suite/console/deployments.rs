//! `ls`, `watch` and the console on Sentinel, on a cluster and on a quorum.

use super::fixture::{Console, JAVA, TIMEOUT, execute, exists, run};
use super::listing::listed;
use super::unlock::{send_unlock, unlock_request};
use super::watching::{next_change, start_watch};
use lockkeeper::{Error, Keeper, Lease, MutexGuard};
use lockkeeper_testkit::{Process, RedisCluster, RedisServer, ReplicatedGroup, independent_masters, wait_until};
use redis::cmd;
use serde_json::Value;
use std::assert_matches;
use std::time::Duration;

/// Longer than any of these tests.
const LEASE: Duration = Duration::from_mins(10);

const NAMES: [&str; 3] = ["order:1", "order:2", "order:3"];

async fn lock(keeper: &Keeper, name: &str) -> MutexGuard {
    let mutex = keeper.mutex(name).lease(Lease::fixed(LEASE));
    mutex.lock().await.expect("it is free")
}

/// Reads the owner id directly from a server.
async fn owner(server: &RedisServer, name: &str) -> String {
    let mut owners: Vec<String> = server.query(cmd("HKEYS").arg(name)).await;
    owners.retain(|field| !field.ends_with(":token"));
    let [owner] = &owners[..] else {
        panic!("one holder of {name}: {owners:?}")
    };
    owner.clone()
}

#[track_caller]
fn assert_reported(lock: &Value, guard: &MutexGuard, owner: &str) {
    assert_eq!(lock["kind"], "mutex", "{lock}");
    assert_eq!(lock["state"], "held", "{lock}");

    let holders = lock["holders"].as_array().expect("holders");
    assert_eq!(holders.len(), 1, "{lock}");
    assert_eq!(holders[0]["owner"], owner, "{lock}");
    assert_eq!(lock["token"], guard.token().get(), "{lock}");

    let left = holders[0]["ttl_ms"].as_u64().expect("a time left");
    let lease = u64::try_from(LEASE.as_millis()).expect("short");
    // The key of a fixed lease lives slightly longer than the lease. Both bounds are generous.
    assert!((lease / 2..=lease + lease / 50).contains(&left), "{left} of {lease} ms");
}

/// Skips the output of `watch` until it reports `change` for `name`.
async fn wait_for_change(watch: &mut Process, change: &str, name: &str) -> Value {
    wait_until(&format!("{change}: {name}"), TIMEOUT, async || {
        let (what, lock) = next_change(watch).await;
        if what == change && lock["name"] == name {
            Ok(lock)
        } else {
            Err(lock)
        }
    })
    .await
}

/// Checks that `ls` reports the locks of [`NAMES`] with the owner ids that the servers store.
async fn assert_listed_as_stored(
    url: &str,
    guards: &[MutexGuard],
    stored_on: &impl AsyncFn(&str) -> Vec<usize>,
    servers: &[&RedisServer],
) {
    let found = listed(url, &["order:*"]);
    assert_eq!(found.keys().collect::<Vec<_>>(), NAMES);

    for (name, guard) in NAMES.iter().zip(guards) {
        for index in stored_on(name).await {
            let is_stored = async || exists(servers[index], name).await;
            wait_until("it is stored everywhere", TIMEOUT, is_stored).await;
            assert_reported(&found[*name], guard, &owner(servers[index], name).await);
        }
    }
}

/// Checks that `watch` reports a further lock with its token, and then its release.
async fn assert_new_lock_is_watched(url: &str, keeper: &Keeper, watch: &mut Process) {
    let fourth = lock(keeper, "order:4").await;
    let mut seen = wait_for_change(watch, "added", "order:4").await;
    // On a quorum, a poll may come before the token is written back to a majority.
    while url.starts_with("quorum") && seen["token"] != fourth.token().get() {
        seen = wait_for_change(watch, "changed", "order:4").await;
    }
    assert_eq!(seen["token"], fourth.token().get());

    fourth.unlock().await.expect("held");
    wait_for_change(watch, "removed", "order:4").await;
}

async fn wait_for_empty_list(console: &Console) {
    wait_until("the console sees it", TIMEOUT, async || {
        let view = console.get("/api/locks").json();
        if view["locks"] == Value::Array(Vec::new()) {
            Ok(())
        } else {
            Err(view)
        }
    })
    .await;
}

/// Acquires [`NAMES`] at `url`, and checks that `ls` lists them, `watch` follows them, and the console frees them.
///
/// `stored_on` returns the indices into `servers` of those that must store a name.
async fn assert_seen_and_freed(url: &str, stored_on: impl AsyncFn(&str) -> Vec<usize>, servers: &[&RedisServer]) {
    let keeper = Keeper::connect(url).await.expect("a deployment");
    let mut guards = Vec::new();
    for name in NAMES {
        guards.push(lock(&keeper, name).await);
    }

    assert_listed_as_stored(url, &guards, &stored_on, servers).await;

    let mut watch = start_watch(url, &["--json", "order:*"]);
    for name in NAMES {
        wait_for_change(&mut watch, "added", name).await;
    }

    assert_new_lock_is_watched(url, &keeper, &mut watch).await;

    // The console frees each lock. The servers, `watch` and the holder must all notice.
    let console = Console::at(url, &["--pattern", "order:*"], &[]).await;
    let page = console.open();
    for (name, guard) in NAMES.iter().zip(guards) {
        let unlock_request = unlock_request(&console, name).await;
        let response = send_unlock(&console, &page, &unlock_request);
        assert_eq!(response.status, 200, "{response:?}");
        assert_eq!(response.json()["freed"], true, "{response:?}");

        for index in stored_on(name).await {
            // A quorum does not wait for its slowest node.
            let is_freed = async || !exists(servers[index], name).await;
            wait_until("it is freed everywhere", TIMEOUT, is_freed).await;
        }
        wait_for_change(&mut watch, "removed", name).await;

        let late = guard.unlock().await;
        assert_matches!(late, Err(Error::Lost { .. }), "the holder has lost the lock");
    }

    wait_for_empty_list(&console).await;
    assert!(listed(url, &["order:*"]).is_empty());

    // The console scans again when this counter rises.
    let before = keeper.interruptions();
    for index in stored_on(NAMES[0]).await {
        execute(servers[index], &["CLIENT", "KILL", "TYPE", "normal"]).await;
    }
    let has_noticed = async || keeper.interruptions() > before;
    wait_until("the lost connections are counted", TIMEOUT, has_noticed).await;
}

#[test(long, multi_thread)]
async fn locks_are_seen_and_freed_before_and_after_a_sentinel_failover() {
    let group = ReplicatedGroup::start().await;
    let url = group.url();
    let first_master = &group.nodes()[0];
    assert_seen_and_freed(&url, async |_| vec![0], &[first_master]).await;

    // These tools start before the failover, and must follow it to the new master.
    let mut watch = start_watch(&url, &["--json", "order:*"]);
    let console = Console::at(&url, &[], &[]).await;
    let page = console.open();

    execute(first_master, &["HSET", "order:before", JAVA, "1"]).await;
    wait_for_change(&mut watch, "added", "order:before").await;

    let new = group.fail_over().await;
    execute(&group.nodes()[new], &["HSET", "order:after", JAVA, "1"]).await;
    wait_for_change(&mut watch, "added", "order:after").await;

    let unlock_request = unlock_request(&console, "order:after").await;
    let response = wait_until("freed on the new master", TIMEOUT, async || {
        let response = send_unlock(&console, &page, &unlock_request);
        if response.status == 200 {
            Ok(response)
        } else {
            Err(response)
        }
    })
    .await;

    assert_eq!(response.json()["freed"], true);
    assert!(!exists(&group.nodes()[new], "order:after").await);
    wait_for_change(&mut watch, "removed", "order:after").await;
    assert!(listed(&url, &["order:after"]).is_empty());
}

#[test(stores, multi_thread)]
async fn locks_are_seen_and_freed_on_the_masters_of_a_cluster() {
    let cluster = RedisCluster::start(3, false).await;
    let masters: Vec<_> = cluster.nodes().collect();
    let stored_on = async |name: &str| vec![cluster.first_master_of(cluster.slot(name).await)];
    assert_seen_and_freed(&cluster.url(), stored_on, &masters).await;
}

#[test(stores, multi_thread)]
async fn a_quorum_whole_and_without_one_of_its_masters() {
    let (masters, url) = independent_masters(3);
    let servers: Vec<_> = masters.iter().collect();
    assert_seen_and_freed(&url, async |_| vec![0, 1, 2], &servers).await;

    masters[0].kill();
    assert_seen_and_freed(&url, async |_| vec![1, 2], &servers).await;
}

/// Another client wrote an object that a quorum does not support. The console lists it, and explains why it cannot
/// unlock it.
#[test(stores, multi_thread)]
async fn an_object_unsupported_on_a_quorum_is_rejected_with_the_reason() {
    let (masters, url) = independent_masters(3);
    for master in &masters {
        execute(master, &["HSET", "prices", "mode", "read", JAVA, "1"]).await;
        execute(master, &["PEXPIRE", "prices", "600000"]).await;
    }

    assert_eq!(listed(&url, &[])["prices"]["kind"], "read-write lock");

    let console = Console::at(&url, &[], &[]).await;
    let page = console.open();
    let unlock_request = unlock_request(&console, "prices").await;

    let response = send_unlock(&console, &page, &unlock_request);

    assert_eq!(response.status, 422, "{response:?}");
    let detail = response.json()["detail"].to_string();
    assert!(detail.contains("is not supported on this deployment: "), "{detail}");
    for master in &masters {
        assert!(exists(master, "prices").await);
    }
}

#[test(stores, multi_thread)]
async fn unlock_removes_a_key_that_only_a_minority_of_a_quorum_has() {
    let (servers, url) = independent_masters(3);
    execute(&servers[0], &["HSET", "job", JAVA, "1"]).await;
    // The key now blocks every majority.
    servers[2].kill();

    let output = run(&url, &["unlock", "--force", "--foreign", "job"]);
    assert!(output.status.success(), "{output:?}");
    assert!(!exists(&servers[0], "job").await);
}
