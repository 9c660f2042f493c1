//! Restarts that lose a confirmed lock: each fault, the doctor's finding for it, and the remedy that ends both.

use lockkeeper::doctor::{Diagnosis, Finding, Severity};
use lockkeeper::{Keeper, MutexGuard};
use lockkeeper_testkit::{Need, RedisFeature, RedisServer, ReplicatedGroup, needs, wait_until};
use redis::cmd;

use crate::fixture::SOON;
use crate::fixture::maintenance::Procedure;
use crate::fixture::remedies::{diagnose, run};

fn finding<'a>(diagnosis: &'a Diagnosis, id: &str) -> Option<&'a Finding> {
    diagnosis.findings.iter().find(|finding| finding.id == id)
}

/// Locks on a new keeper. Replicas that have just synchronized may need a moment before they confirm.
async fn lock(url: &str, name: &str) -> MutexGuard {
    let mutex = Keeper::connect(url).await.unwrap().mutex(name);
    wait_until("the lock", SOON, async || mutex.try_lock().await).await
}

async fn is_held(url: &str, name: &str) -> bool {
    let keeper = Keeper::connect(url).await.unwrap();
    keeper.inspect(name).await.unwrap().is_held()
}

/// A server that syncs every write, whose user `default` has these rules. Also returns the URL of a service's user.
fn server_with_default(rules: &str) -> (RedisServer, String) {
    let server = RedisServer::builder()
        .append_only()
        .config("appendfsync", "always")
        .user("default", rules)
        .user("app", "on >hunter2 ~* &* +@all")
        .start();
    let url = format!("redis://app:hunter2@{}", server.address());
    (server, url)
}

/// Whether a lock is still held, and will expire, after a clean restart.
async fn survives_a_restart(server: &RedisServer, url: &str, name: &str) -> bool {
    let _guard = lock(url, name).await;
    server.stop();
    server.restart();

    let keeper = Keeper::connect(url).await.unwrap();
    let holders = keeper.inspect(name).await.unwrap().holders;
    holders.first().is_some_and(|holder| holder.time_left.is_some())
}

#[test(stores, multi_thread)]
async fn a_default_user_without_rights_loses_locks_until_it_gets_them() {
    RedisFeature::ReplayAsDefault.require();
    let (server, url) = server_with_default("off");
    assert!(!survives_a_restart(&server, &url, "before").await);

    let report = diagnose(&url).await.remove(0);
    let found = finding(&report, "replay-forbidden").unwrap();
    assert_eq!(found.severity, Severity::Serious);
    assert_eq!(report.guarantee.unwrap().id, "P1");

    let mut procedure = Procedure::advised("Closing Redis to strangers", &url, found.id).await;
    run(
        &url,
        &[procedure.then("ACL SETUSER default ~* +@all"), "CONFIG REWRITE"],
    )
    .await;

    assert!(survives_a_restart(&server, &url, "after").await);
    let report = diagnose(&url).await.remove(0);
    assert_eq!(finding(&report, "replay-forbidden"), None);
    assert_eq!(report.guarantee.unwrap().id, "P2s");
    assert!(Keeper::connect(&server.url()).await.is_err(), "strangers stay out");
}

#[test(stores, multi_thread)]
async fn a_default_user_without_databases_loses_locks_until_it_gets_them() {
    RedisFeature::DatabaseRules.require();
    let (server, url) = server_with_default("off ~* +@all resetdbs");
    assert!(!survives_a_restart(&server, &url, "before").await);

    let mut procedure = Procedure::advised("Closing Redis to strangers", &url, "replay-forbidden").await;
    let remedy = [procedure.then("ACL SETUSER default ~* +@all"), procedure.then("alldbs")].join(" ");
    run(&url, &[&remedy, "CONFIG REWRITE"]).await;

    assert!(survives_a_restart(&server, &url, "after").await);
}

#[test(stores, multi_thread)]
async fn the_doctor_predicts_whether_the_default_users_rights_lose_locks() {
    // Redis 6.0 refuses every login unless `default` has `+hello`.
    for rules in [
        "off +hello",
        "off ~* +@all -@dangerous",
        "off ~* +hello +@write",
        "off ~other:* +@all",
        "off ~* +@all -pexpireat",
        "on nopass ~* +hello +@read",
    ] {
        let (server, url) = server_with_default(rules);

        let report = diagnose(&url).await.remove(0);

        let is_safe = finding(&report, "replay-forbidden").is_none();
        assert_eq!(is_safe, survives_a_restart(&server, &url, "a").await, "{rules}");
    }
}

#[test(stores, multi_thread)]
async fn the_default_user_is_checked_on_a_durable_quorum_node() {
    RedisFeature::ReplayAsDefault.require();
    let servers = ["off", "off ~* +@all", "off ~* +@all"].map(server_with_default);
    let hosts = servers.each_ref().map(|(server, _)| server.address().to_string());

    let report = diagnose(&format!("quorum://app:hunter2@{}?durable=true", hosts.join(","))).await;

    let is_reported = |node| finding(node, "replay-forbidden").is_some();
    let reported: Vec<_> = report[1..].iter().map(is_reported).collect();
    assert_eq!(reported, [true, false, false]);
}

#[test(stores, multi_thread)]
async fn the_guarantee_names_the_default_user_if_the_doctor_may_not_ask() {
    let (_server, url) = server_with_default("off +hello");
    run(&url, &["ACL SETUSER app -acl"]).await;

    for url in [url.clone(), url + "?replicas=1"] {
        let report = diagnose(&url).await.remove(0);

        assert_eq!(finding(&report, "replay-forbidden"), None);
        assert!(report.guarantee.unwrap().breaks.contains("user default"), "{report:?}");
    }
}

#[test(stores, multi_thread)]
async fn the_default_user_must_be_able_to_select_the_database() {
    RedisFeature::ReplayAsDefault.require();
    let (_server, url) = server_with_default("off ~* +@all -select");

    for (database, is_reported) in [(0, false), (1, true)] {
        let report = diagnose(&format!("{url}/{database}")).await.remove(0);

        assert_eq!(finding(&report, "replay-forbidden").is_some(), is_reported);
    }
}

/// Locks while the server waits for a slow sync, and then kills and restarts it.
async fn crash_during_a_sync(server: &RedisServer, url: &str, name: &str) -> MutexGuard {
    server.stall_disk();
    wait_until("a sync", SOON, async || {
        let () = server.query(cmd("SET").arg(("filler", 1))).await;
        server.info_field("persistence", "aof_pending_bio_fsync").await == "1"
    })
    .await;

    // The server stops postponing its writes after two seconds, which a busy machine may need.
    let (seconds, micros): (u64, u64) = server.query(&cmd("TIME")).await;
    server.stop_clock(seconds * 1_000_000 + micros);
    let guard = lock(url, name).await;

    server.kill();
    server.resume_disk();
    server.set_clock(0);
    server.restart();
    guard
}

async fn sync_every_write(server: &RedisServer) {
    run(&server.url(), &["CONFIG SET appendfsync always", "CONFIG REWRITE"]).await;
}

/// During a sync, Redis replies before it has written to the file.
#[test(stores, multi_thread)]
async fn a_crash_of_the_process_loses_locks_unless_every_write_is_synced() {
    needs!(Need::CCompiler);
    let server = RedisServer::builder().append_only().own_clock().start();
    let url = server.url();
    assert!(survives_a_restart(&server, &url, "clean").await);

    let _lost = crash_during_a_sync(&server, &url, "lost").await;
    assert!(!is_held(&url, "lost").await);

    let report = diagnose(&url).await.remove(0);
    let guarantee = report.guarantee.unwrap();
    assert_eq!(guarantee.id, "P2");
    assert!(guarantee.breaks.contains("crash") && !guarantee.promise.contains("crash"));
    let found = finding(&report, "synced-each-second").unwrap();
    assert!(found.remedy.contains("appendfsync always"), "{found:?}");

    sync_every_write(&server).await;
    let _kept = lock(&url, "kept").await;
    server.restart();

    assert!(is_held(&url, "kept").await);
    assert_eq!(finding(&diagnose(&url).await[0], "synced-each-second"), None);
}

/// The master is back before any failover, so its replica drops the lock that it has confirmed.
#[test(stores, multi_thread)]
async fn a_restarted_master_loses_confirmed_locks_unless_every_write_is_synced() {
    needs!(Need::CCompiler);
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0);
    let group = group.append_only().own_clocks().start().await;
    let [master, replica] = group.nodes() else {
        panic!("one replica")
    };
    let url = format!("{}?replicas=1", master.url());

    let _lost = crash_during_a_sync(master, &url, "lost").await;
    let _second_holder = lock(&url, "lost").await;

    // Each node is reported until it syncs every write.
    for node in [master, replica] {
        let report = diagnose(&url).await.remove(0);
        let found = finding(&report, "unsynced-nodes").unwrap();
        assert_eq!(found.severity, Severity::Warning);
        assert!(found.found.contains(&node.address().to_string()), "{found:?}");
        sync_every_write(node).await;
    }
    assert_eq!(finding(&diagnose(&url).await[0], "unsynced-nodes"), None);

    let _kept = lock(&url, "kept").await;
    master.restart();

    assert!(is_held(&url, "kept").await);
}
