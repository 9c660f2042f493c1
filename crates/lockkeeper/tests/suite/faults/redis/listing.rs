//! Scans on real deployments: Redisson's keys, unrelated keys, clusters, failovers and quorums.

use std::collections::BTreeMap;
use std::time::Duration;

use lockkeeper::{Error, Inspection, Keeper, Lease, ObjectKind, Scan};
use lockkeeper_testkit::{RedisServer, ReplicatedGroup};
use redis::cmd;

use super::cluster::tolerant_cluster;
use crate::fixture::HOUR;

const SOON: Duration = Duration::from_secs(30);

/// An owner as Redisson writes it.
const JAVA: &str = "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:42";

async fn listed(keeper: &Keeper, pattern: &str) -> Result<BTreeMap<String, Inspection>, Error> {
    collected(keeper.scan(pattern)?).await
}

async fn listed_with_foreign(keeper: &Keeper) -> BTreeMap<String, Inspection> {
    collected(keeper.scan("*").unwrap().include_foreign(true))
        .await
        .unwrap()
}

async fn collected(mut scan: Scan) -> Result<BTreeMap<String, Inspection>, Error> {
    let mut found = BTreeMap::new();
    while let Some(object) = scan.next().await? {
        assert!(!found.contains_key(&object.name), "{} came twice", object.name);
        found.insert(object.name.clone(), object);
    }
    Ok(found)
}

async fn ask(server: &RedisServer, words: &[&str]) {
    let mut command = cmd(words[0]);
    command.arg(&words[1..]);
    let _: redis::Value = server.query(&command).await;
}

#[test(wire, multi_thread)]
async fn redissons_keys_are_recognised_and_unrelated_keys_are_not() {
    let server = RedisServer::start();
    let reader = format!("{{rw}}:{JAVA}:rwlock_timeout:1");
    for words in [
        // Redisson's keys.
        &["HSET", "lock", JAVA, "2"][..],
        &["PEXPIRE", "lock", "30000"],
        &["SET", "redisson_unlock_latch:{lock}:6f0a", "0", "PX", "20000"],
        &["HSET", "rw", "mode", "read", JAVA, "1"],
        &["PEXPIRE", "rw", "30000"],
        &["SET", &reader, "1", "PX", "30000"],
        &["RPUSH", "redisson_lock_queue:{line}", JAVA],
        &["ZADD", "redisson_lock_timeout:{line}", "9000000000000", JAVA],
        &["SET", "redisson_lock_token:{lock}", "7"],
        &["SET", "latch", "3"],
        &["SET", "permits", "2"],
        &["ZADD", "{permits}:timeout", "9000000000000", "0123456789abcdef"],
        // Other libraries' locks.
        &["SET", "redis-py", "b5d1c9c04c0f11efb0f80242ac120002", "PX", "30000"],
        // Keys that are not locks.
        &["HSET", "statistics", "views", "12"],
        &["HSET", "two", JAVA, "1", "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:43", "1"],
        &["HSET", "user", "name", "Ann"],
        &["SET", "page", "<p>a cached page</p>", "PX", "30000"],
        &["SET", "setting", "on"],
        &["RPUSH", "list", "x"],
        &["ZADD", "scores", "1", "x"],
        &["XADD", "stream", "*", "a", "1"],
    ] {
        ask(&server, words).await;
    }
    let keeper = Keeper::connect(&server.url()).await.unwrap();

    // By default, a scan lists only what is certainly a lock. "line" is a fair mutex that has only a waiter.
    let certain = listed(&keeper, "*").await.unwrap();
    assert_eq!(certain.keys().collect::<Vec<_>>(), ["line", "lock", "permits", "rw"]);

    // On request, it adds the keys that merely could be one: the number "latch", and the expiring id "redis-py".
    let found = listed_with_foreign(&keeper).await;
    let kinds: Vec<_> = found
        .iter()
        .map(|(name, object)| (name.as_str(), object.kind.unwrap()))
        .collect();
    assert_eq!(
        kinds,
        [
            ("latch", ObjectKind::Number),
            ("line", ObjectKind::FairMutex),
            ("lock", ObjectKind::Mutex),
            ("permits", ObjectKind::Semaphore),
            ("redis-py", ObjectKind::Mutex),
            ("rw", ObjectKind::RwLock),
        ]
    );

    let lock = &found["lock"];
    assert_eq!(lock.holders[0].owner.as_str(), JAVA);
    assert_eq!(lock.holders[0].holds, 2);
    assert_eq!(lock.token.unwrap().get(), 7);
    assert_eq!(
        found["line"].waiting[0].owner, JAVA,
        "nobody holds it, and somebody waits"
    );
    assert_eq!(found["permits"].acquired_permits(), Some(1));

    // The pattern finds "line" through its helper keys, although no key has that name. "list" is no lock.
    assert_eq!(listed(&keeper, "li*").await.unwrap().len(), 1);
}

/// A scan must stay cheap on a server with millions of unrelated keys.
#[test(wire, multi_thread)]
async fn unrelated_keys_are_not_inspected() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.expect("a server");

    let mut all = redis::pipe();
    for number in 0..200 {
        all.pset_ex(format!("page:{number}"), "<p>a cached page</p>", 600_000);
        all.pset_ex(format!("session:{number}"), r#"{"user":7}"#, 600_000);
        all.set(format!("setting:{number}"), "on");
        all.sadd(format!("tags:{number}"), "new");
    }
    all.exec_async(&mut server.connection().await).await.unwrap();

    let _guard = keeper.mutex("order:7").lock().await.expect("it is free");
    listed(&keeper, "*").await.expect("it loads the scripts");
    let before = server.calls("evalsha").await;
    assert!(listed(&keeper, "*").await.expect("a list").keys().eq(["order:7"]));
    // One call reads the lock, and one its failed tries.
    assert!(server.calls("evalsha").await - before <= 2);
}

/// Large hashes are not transferred, and do not keep the scan from finding locks.
#[test(wire, multi_thread)]
async fn values_larger_than_a_lock_are_not_read() {
    let server = RedisServer::start();
    store_large_hashes(&server).await;
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let _guard = keeper.mutex("order:7").lock().await.unwrap();

    assert_scan_transfers_little(&server, &keeper).await;
    assert_scan_survives_invalid_utf8(&server, &keeper).await;

    // Inspecting a large hash by name reports its Redis type.
    let found = keeper.inspect("pages").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Other("hash")));
    assert_eq!(found.holders.len(), 0);
}

/// Stores hashes of about 6 MiB and 4 MiB, and one with many small fields.
async fn store_large_hashes(server: &RedisServer) {
    // Each row has a hash, its number of fields, and the bytes of each value.
    for (key, fields, size) in [("pages", 200, 1 << 15), ("session", 1, 1 << 22), ("settings", 2_000, 8)] {
        // Lua's `string.rep` copies byte by byte, and would take seconds.
        let fill = "local value = '1'
            while #value < tonumber(ARGV[2]) do value = value .. value end
            for i = 1, ARGV[1] do redis.call('HSET', KEYS[1], 'field:' .. i, value) end";
        let mut command = cmd("EVAL");
        command.arg(fill).arg(1).arg(key).arg(fields).arg(size);
        let _: redis::Value = server.query(&command).await;
    }
}

async fn assert_scan_transfers_little(server: &RedisServer, keeper: &Keeper) {
    let bytes_sent = async || -> u64 {
        server
            .info_field("stats", "total_net_output_bytes")
            .await
            .parse()
            .unwrap()
    };

    let before = bytes_sent().await;
    assert!(listed(keeper, "*").await.unwrap().keys().eq(["order:7"]));
    let sent = bytes_sent().await - before;
    assert!(sent < 100_000, "{sent} bytes");
}

/// The helper key of the number "stock" has a value that is not UTF-8.
async fn assert_scan_survives_invalid_utf8(server: &RedisServer, keeper: &Keeper) {
    for (key, value) in [("stock", &b"5"[..]), ("lockkeeper_number:{stock}", b"\xff")] {
        let _: redis::Value = server.query(cmd("SET").arg(key).arg(value)).await;
    }
    assert_eq!(
        listed_with_foreign(keeper).await["stock"].kind,
        Some(ObjectKind::Number)
    );
}

#[test(wire, multi_thread)]
async fn listing_scans_in_small_steps_and_never_uses_keys() {
    let server = RedisServer::start();
    let mut all = redis::pipe();
    for number in 0..2_000 {
        all.cmd("RPUSH").arg(format!("other:{number}")).arg("x").ignore();
    }
    let _: () = all.query_async(&mut server.connection().await).await.unwrap();

    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let guard = keeper.mutex("lock").lock().await.unwrap();

    assert_eq!(listed(&keeper, "l*").await.unwrap().len(), 1);
    let steps = server.calls("scan").await;
    let keys_per_step = 100;
    assert!(steps >= 2_000 / keys_per_step, "{steps} steps for 2,000 keys");
    assert_eq!(server.calls("keys").await, 0);
    drop(guard);
}

#[test(stores, multi_thread)]
async fn every_master_of_a_cluster_is_listed() {
    let cluster = tolerant_cluster(3).await;
    let keeper = Keeper::connect(&cluster.url()).await.unwrap();

    let mut guards = Vec::new();
    let mut shards = BTreeMap::new();
    for number in 0..40 {
        let name = format!("order:{number}");
        let shard = cluster.first_master_of(cluster.slot(&name).await);
        *shards.entry(shard).or_insert(0) += 1;
        guards.push(keeper.mutex(&name).lock().await.unwrap());
    }

    assert_eq!(shards.len(), 3, "{shards:?}");
    assert_eq!(listed(&keeper, "order:*").await.unwrap().len(), 40);
}

#[test(long, multi_thread)]
async fn listing_uses_the_sentinels_master_and_starts_over_after_a_failover() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(3).start().await;
    let keeper = Keeper::connect(&group.url()).await.unwrap();
    let mut names: Vec<_> = (0..300).map(|number| format!("order:{number}")).collect();
    let mut guards = Vec::new();
    for name in &names {
        guards.push(keeper.mutex(name).lease(Lease::fixed(HOUR)).lock().await.unwrap());
    }
    lockkeeper_testkit::wait_until("the last lock on the replica", SOON, async || {
        group.ask(1, cmd("EXISTS").arg(names.last())).await == Some(true)
    })
    .await;

    let mut scan = keeper.scan("order:*").unwrap();
    let mut found = vec![scan.next().await.unwrap().unwrap().name];
    let new_master = &group.nodes()[group.fail_over().await];
    ask(new_master, &["HSET", "after the failover", JAVA, "1"]).await;
    lockkeeper_testkit::wait_until("the keeper on the new master", SOON, async || {
        keeper
            .inspect("after the failover")
            .await
            .is_ok_and(|found| found.is_held())
    })
    .await;

    // The scan that began on the old master reports the failover once, and then finishes on the new one.
    let mut refusals = Vec::new();
    lockkeeper_testkit::wait_until("the end of the scan", SOON, async || {
        loop {
            match scan.next().await {
                Ok(Some(object)) => found.push(object.name),
                Ok(None) => return Ok(()),
                Err(error) if error.to_string().contains("list them again") => {
                    refusals.push(error.clone());
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
    })
    .await;

    assert_eq!(refusals.len(), 1, "{refusals:?}");
    assert!(refusals[0].is_retryable());
    found.sort();
    names.sort();
    assert_eq!(found, names);
}

#[test(stores, multi_thread)]
async fn a_quorum_is_listed_while_a_minority_is_away() {
    let nodes = [RedisServer::start(), RedisServer::start(), RedisServer::start()];
    let addresses: Vec<_> = nodes.iter().map(|node| node.address().to_string()).collect();
    let url = format!("quorum://{}?quarantine=1ms", addresses.join(","));

    for node in &nodes {
        for number in 0..20 {
            ask(node, &["HSET", &format!("order:{number}"), JAVA, "1"]).await;
        }
    }

    let keeper = Keeper::connect(&url).await.unwrap();
    assert_eq!(listed(&keeper, "order:*").await.unwrap().len(), 20);

    nodes[0].kill();
    assert_eq!(
        listed(&keeper, "order:*").await.unwrap().len(),
        20,
        "a majority has all of it"
    );

    nodes[1].kill();
    let listing = listed(&keeper, "order:*").await;
    assert!(listing.as_ref().is_err_and(Error::is_unreachable), "{listing:?}");
}
