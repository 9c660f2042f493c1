//! Follows the doctor's remedies for Redis to the letter. Each must end its finding, and leave locks working.
//!
//! The remedies for restarts that lose locks are in `server/restarts.rs`, and those of several steps in `maintenance/`.

use std::time::Duration;

use lockkeeper::doctor::Severity;
use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{
    Authority, RedisCluster, RedisFeature, RedisServer, ReplicatedGroup, acl_rules, independent_masters, wait_until,
    with_parameters,
};
use redis::cmd;

use super::doctor::LONG_CONNECT;
use crate::fixture::maintenance::Procedure;
use crate::fixture::remedies::{
    assert_cured, assert_locks, assert_no_warning, diagnose, expect_remedy, finding, remote, run,
};
use crate::fixture::{HOUR, SOON};

/// Applies settings such as `appendonly yes` for good, and waits for any rewrite of the append-only file.
async fn configure(nodes: &[&RedisServer], settings: &[&str]) {
    for node in nodes {
        for setting in settings {
            run(&node.url(), &[&format!("CONFIG SET {setting}")]).await;
        }
        wait_until("the rewrite", SOON, async || {
            let info: String = node.query(cmd("INFO").arg("persistence")).await;
            info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
        })
        .await;
        run(&node.url(), &["CONFIG REWRITE"]).await;
    }
}

/// Follows a remedy that asks for an append-only file.
async fn cure_by_syncing(url: &str, id: &str, nodes: &[&RedisServer]) {
    let mut procedure = Procedure::advised("Turning on the append-only file", url, id).await;
    let settings = ["appendonly yes", "appendfsync always", "no-appendfsync-on-rewrite no"];
    configure(nodes, &settings.map(|setting| procedure.then(setting))).await;
    assert_cured(url, id).await;
}

/// Follows a remedy that names these settings.
async fn cure_by_settings(url: &str, id: &str, nodes: &[&RedisServer], settings: &[&str]) {
    expect_remedy(url, id, &[settings, &["CONFIG REWRITE"]].concat()).await;
    configure(nodes, settings).await;
    assert_cured(url, id).await;
}

async fn assert_held_after_a_restart(server: &RedisServer, url: &str, name: &str) {
    server.stop();
    server.restart();
    let keeper = Keeper::connect(url).await.unwrap();
    assert!(keeper.inspect(name).await.unwrap().is_held());
}

#[test(stores, multi_thread)]
async fn on_one_server() {
    let server = RedisServer::builder().append_only().start();
    let url = server.url();
    let keeper = Keeper::connect(&url).await.unwrap();
    let _held = keeper.mutex("held").lease(Lease::fixed(HOUR)).lock().await.unwrap();

    configure(&[&server], &["appendonly no"]).await;
    cure_by_syncing(&url, "no-persistence", &[&server]).await;

    // The settings that cause a finding, its id, and the settings in its remedy.
    for (cause, id, remedy) in [
        (&["appendfsync no"][..], "rarely-synced", "appendfsync everysec"),
        (&[], "synced-each-second", "appendfsync always"),
        (
            &["no-appendfsync-on-rewrite yes"],
            "unsynced-while-rewriting",
            "no-appendfsync-on-rewrite no",
        ),
        (
            &["maxmemory-policy allkeys-lru"],
            "eviction-without-limit",
            "maxmemory-policy noeviction",
        ),
        (
            &["maxmemory 1gb", "maxmemory-policy volatile-lru"],
            "eviction",
            "maxmemory-policy noeviction",
        ),
    ] {
        configure(&[&server], cause).await;
        cure_by_settings(&url, id, &[&server], &[remedy]).await;
    }

    configure(&[&server], &["maxmemory 1"]).await;
    expect_remedy(&url, "memory", &["raise maxmemory"]).await;
    configure(&[&server], &["maxmemory 1gb"]).await;
    assert_cured(&url, "memory").await;

    assert_held_after_a_restart(&server, &url, "held").await;
    assert_no_warning(&url).await;
}

#[test(stores, multi_thread)]
async fn only_a_stranger_who_can_remove_a_lock_counts() {
    let server = RedisServer::builder().user("app", "on >hunter2 ~* &* +@all").start();
    let admin = format!("redis://app:hunter2@{}", server.address());

    for (rules, is_open) in [
        ("on nopass +ping", false),
        ("on nopass ~* +@read", false),
        ("on nopass ~cache:* +@all", false),
        ("on >secret ~* +@all", false),
        ("on nopass ~* +hdel", true),
        ("on nopass ~* +@all -@dangerous", true),
    ] {
        run(&admin, &[&format!("ACL SETUSER default reset +hello {rules}")]).await;

        let found = finding(&remote(&admin), "no-password").await;

        assert_eq!(found.is_some(), is_open, "{rules}");
    }
}

#[test(stores, multi_thread)]
async fn an_open_replica_is_reported_beside_its_closed_master() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [master, replica] = group.nodes() else {
        panic!("one replica")
    };
    run(&master.url(), &["CONFIG SET requirepass hunter2"]).await;
    let url = remote(&format!("redis://:hunter2@{}", master.address()));

    let found = finding(&url, "no-password").await.unwrap().found;

    assert!(found.ends_with(&format!(": {}", replica.address())), "{found}");
}

#[test(stores, multi_thread)]
async fn a_replica_that_cannot_be_checked_is_named() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [master, replica] = group.nodes() else {
        panic!("one replica")
    };
    assert_eq!(finding(&master.url(), "replica-unchecked").await, None);

    run(&replica.url(), &["CONFIG SET requirepass hunter2"]).await;

    let found = finding(&master.url(), "replica-unchecked").await.unwrap().found;
    assert!(found.contains(&replica.address().to_string()), "{found}");
}

#[test(stores = ["yes", "optional"], multi_thread)]
async fn a_stranger_has_no_client_certificate(requirement: &'static str) {
    let authority = Authority::new();
    let server = RedisServer::builder().tls(&authority.issue(&["localhost"]), &authority);
    let server = server.config("tls-auth-clients", requirement).start();
    let client = authority.issue(&["shop"]);
    let url = format!(
        "rediss://127.1:{}?tls-server-name=localhost&{}&{}",
        server.tls_address().port(),
        authority.parameter(),
        client.parameters(),
    );

    assert_eq!(finding(&url, "no-password").await.is_some(), requirement == "optional");
    assert_eq!(finding(&url, "plain-text").await, None);
}

#[test(stores, multi_thread)]
async fn a_remote_master_is_tried_behind_a_local_sentinel() {
    RedisFeature::SentinelHostNames.require();
    let group = ReplicatedGroup::builder().replicas(0).sentinels(1).start().await;
    assert_eq!(finding(&group.url(), "no-password").await, None);

    let port = group.nodes()[0].address().port();
    let monitor = [
        "SENTINEL CONFIG SET resolve-hostnames yes",
        "SENTINEL CONFIG SET announce-hostnames yes",
        &format!("SENTINEL REMOVE {MASTER_NAME}"),
        &format!("SENTINEL MONITOR {MASTER_NAME} 127.1 {port} 1"),
    ];
    run(&group.sentinels()[0].url(), &monitor).await;

    for id in ["no-password", "plain-text"] {
        assert!(finding(&group.url(), id).await.is_some(), "{id}");
    }
}

#[test(stores, multi_thread)]
async fn a_remote_sentinel_that_admits_strangers_is_reported_until_it_has_a_password() {
    RedisFeature::SentinelUsers.require();
    let group = ReplicatedGroup::builder().replicas(0).sentinels(1).start().await;
    assert_eq!(finding(&group.url(), "open-sentinels").await, None);

    // The sentinel accepts any password until it has one.
    let url = format!("{}?sentinel-login=default:hunter2", remote(&group.url()));
    let found = finding(&url, "open-sentinels").await.unwrap().found;
    assert!(
        found.contains(&group.sentinels()[0].address().port().to_string()),
        "{found}"
    );

    run(&group.sentinels()[0].url(), &["ACL SETUSER default >hunter2"]).await;
    assert_eq!(finding(&url, "open-sentinels").await, None);
}

#[test(stores, multi_thread)]
async fn for_a_restricted_user() {
    let server = RedisServer::builder()
        .user("app", "on >hunter2 ~* &* +@all -config -info")
        .start();
    let url = format!("redis://app:hunter2@{}", server.address());

    expect_remedy(&url, "state-hidden", &["+info"]).await;
    run(&server.url(), &["ACL SETUSER app +info"]).await;
    assert_cured(&url, "state-hidden").await;

    cure_by_syncing(&url, "no-append-only-file", &[&server]).await;

    expect_remedy(&url, "settings-hidden", &["+config|get"]).await;
    run(&server.url(), &["ACL SETUSER app +config|get"]).await;
    assert_cured(&url, "settings-hidden").await;

    if RedisFeature::ChannelRules.exists() {
        expect_remedy(&url, "open-channels", &["resetchannels"]).await;
        run(
            &server.url(),
            &["ACL SETUSER app resetchannels &redisson_* &lockkeeper_*"],
        )
        .await;
        assert_cured(&url, "open-channels").await;
    }
}

async fn tell_sentinels(group: &ReplicatedGroup, command: &str) {
    for sentinel in group.sentinels() {
        run(&sentinel.url(), &[command]).await;
    }
}

#[test(stores, multi_thread)]
async fn behind_sentinels() {
    let group = ReplicatedGroup::builder().down_after(Duration::from_mins(1));
    let group = group.append_only().start().await;
    let nodes: Vec<_> = group.nodes().iter().collect();
    let url = group.url();
    let confirmed_by = |replicas| format!("{url}?replicas={replicas}");

    expect_remedy(&url, "slow-failover", &["down-after-milliseconds to 5000"]).await;
    tell_sentinels(
        &group,
        &format!("SENTINEL SET {MASTER_NAME} down-after-milliseconds 5000"),
    )
    .await;
    assert_cured(&url, "slow-failover").await;

    if RedisFeature::MinReplicasInScripts.exists() {
        let settings = ["min-replicas-to-write 1", "min-replicas-max-lag 1"];
        cure_by_settings(&confirmed_by(0), "old-master-goes-on", &nodes, &settings).await;
        configure(&nodes, &["min-replicas-to-write 0"]).await;
    }

    // Each of these remedies leads to the URL without `replicas=`.
    let mut procedure = Procedure::advised("Requiring replicas", &confirmed_by(0), "unconfirmed-replicas").await;
    procedure.then("Remove any `replicas=0`");
    expect_remedy(&confirmed_by(1), "not-all-confirm", &["Remove replicas="]).await;
    expect_remedy(&confirmed_by(3), "too-few-to-confirm", &["remove replicas="]).await;
    cure_by_syncing(&url, "unsynced-nodes", &nodes).await;
    assert_no_warning(&url).await;
    assert_no_warning(&confirmed_by(2)).await;

    configure(&nodes[1..], &["replica-priority 0"]).await;
    expect_remedy(&url, "no-failover", &["replica-priority"]).await;
    configure(&nodes[1..], &["replica-priority 100"]).await;
    assert_cured(&url, "no-failover").await;
}

#[test(stores, multi_thread)]
async fn for_replicas_that_the_sentinels_remember() {
    let group = ReplicatedGroup::builder()
        .down_after(Duration::from_mins(1))
        .append_only()
        .start()
        .await;
    let url = group.url();
    let confirmed = format!("{url}?replicas=1");

    // By default, a replica that is gone is excused. With `replicas=N`, it still counts for the guarantee.
    group.nodes()[2].kill();
    let absent = expect_remedy(&url, "absent-replicas", &["Replacing sentinels or members"]).await;
    assert!(absent.found.contains("1 of the 2 replicas"), "{absent:?}");
    assert_eq!(absent.severity, Severity::Note);
    assert!(absent.why.contains("while most sentinels are silent"), "{absent:?}");
    assert_locks(&url).await;

    assert_eq!(diagnose(&confirmed).await[0].guarantee.unwrap().id, "P3");
    for id in ["absent-replicas", "not-all-confirm"] {
        assert_eq!(finding(&confirmed, id).await.unwrap().severity, Severity::Warning);
    }

    // The pause between the sentinels matters only if the master fails meanwhile.
    tell_sentinels(&group, &format!("SENTINEL RESET {MASTER_NAME}")).await;
    assert_cured(&confirmed, "absent-replicas").await;
    assert_eq!(diagnose(&confirmed).await[0].guarantee.unwrap().id, "P5");

    // Without any replica, `min-replicas-to-write` would stop all locks.
    group.nodes()[1].kill();
    expect_remedy(&url, "no-failover", &["replica"]).await;
    assert_eq!(finding(&format!("{url}?replicas=0"), "old-master-goes-on").await, None);

    group.nodes()[1].restart();
    assert_cured(&confirmed, "no-failover").await;
}

#[test(stores, multi_thread)]
async fn sentinels_without_any_replica_cannot_fail_over() {
    let group = ReplicatedGroup::builder().replicas(0).sentinels(1).start().await;
    run(&group.nodes()[0].url(), &["ACL SETUSER default -info"]).await;

    assert!(finding(&group.url(), "no-failover").await.is_some());
}

#[test(stores, multi_thread)]
async fn on_a_cluster() {
    let cluster = RedisCluster::start(3, true).await;
    let nodes: Vec<_> = cluster.nodes().collect();
    let url = cluster.url();
    configure(
        &nodes,
        &["cluster-node-timeout 60000", "cluster-require-full-coverage yes"],
    )
    .await;

    cure_by_settings(&url, "all-or-none", &nodes, &["cluster-require-full-coverage no"]).await;
    cure_by_syncing(&url, "unsynced-nodes", &nodes).await;
    assert_no_warning(&url).await;
    assert_no_warning(&format!("{url}?replicas=1")).await;

    let unconfirmed = url + "?replicas=0";
    expect_remedy(&unconfirmed, "unconfirmed-replicas", &["Requiring replicas"]).await;

    // This remedy applies to all shards, and would stop one that has lost its replica.
    if RedisFeature::MinReplicasInScripts.exists() {
        expect_remedy(&unconfirmed, "old-master-goes-on", &["Once every master has"]).await;
    }
}

/// The driver does not expect the confirmation of `SUNSUBSCRIBE`, which must not shift the replies to other commands.
#[test(stores, multi_thread)]
async fn a_cluster_names_exactly_the_commands_that_a_user_lacks() {
    RedisFeature::ShardedChannels.require();
    let cluster = super::cluster::tolerant_cluster(3).await;
    let url = cluster.url() + "?prefix=shop:";
    let advised_rule = diagnose(&url).await.remove(0).acl_rule.unwrap();
    let url = url.replace("://", "://app:hunter2@");

    for lacking in ["", "-rpush", "-sunsubscribe"] {
        let rules = format!("reset on >hunter2 {advised_rule} +scan {lacking}");
        for node in cluster.nodes() {
            let () = node.query(cmd("ACL").arg(("SETUSER", "app", acl_rules(&rules)))).await;
        }

        let patient = with_parameters(&url, LONG_CONNECT);
        let report = Keeper::builder().diagnose(&patient, Some("order")).await.unwrap();

        let found = report[0]
            .findings
            .iter()
            .find(|finding| finding.id == "missing-commands");
        let named = found.map_or("", |finding| finding.found.split_once(',').unwrap().0);
        assert_eq!(named, lacking.replace('-', "this user lacks +"));
    }
    assert_locks(&url).await;
}

#[test(stores, multi_thread)]
async fn on_a_quorum() {
    let (servers, url) = independent_masters(3);
    let nodes: Vec<_> = servers.iter().collect();

    cure_by_syncing(&url, "not-durable", &nodes).await;
    assert_no_warning(&url).await;
}
