//! Diagnoses of real servers: a good one, and others with a weakness.
//!
//! A diagnosis has findings, each with an id and a severity, and the guarantee that the deployment gives. Ids such as
//! "P1" are the rows of the table of promises in `guide/failover.md`.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use lockkeeper_testkit::{RedisFeature, RedisServer, acl_rules, assert_invalid, wait_until};

use super::*;
use crate::doctor::report::{Finding, Severity};

mod cluster;
mod confirmation;
mod proxies;
mod quorum;
mod sentinels;
mod slow_replicas;

/// Diagnoses each server of a URL. The long timeout applies to replies too, so no stall of the machine makes it fail.
async fn diagnoses(url: &str) -> Result<Vec<Diagnosis>, Error> {
    let url = lockkeeper_testkit::with_parameters(url, "connect-timeout=20s");
    crate::Keeper::builder()
        .diagnose(&url, None)
        .await
        .map(crate::PerServer::into_vec)
}

async fn diagnosis(url: &str) -> Diagnosis {
    diagnoses(url).await.unwrap().remove(0)
}

fn ids(diagnosis: &Diagnosis) -> Vec<&'static str> {
    diagnosis.findings.iter().map(|finding| finding.id).collect()
}

/// The severity of the finding `id`, if there is one. Also asserts that none of its texts is empty.
fn severity(diagnosis: &Diagnosis, id: &str) -> Option<Severity> {
    let found = diagnosis.findings.iter().find(|finding| finding.id == id)?;
    assert!(!found.found.is_empty());
    assert!(!found.why.is_empty());
    assert!(!found.remedy.is_empty());
    Some(found.severity)
}

#[track_caller]
fn finding<'a>(report: &'a Diagnosis, id: &str) -> &'a Finding {
    assert!(severity(report, id).is_some(), "no {id}: {report:#?}");
    report.findings.iter().find(|finding| finding.id == id).unwrap()
}

async fn set_user(server: &RedisServer, rules: &str) {
    let rules = format!("reset on >hunter2 ~* &* {rules}");
    let () = server
        .query(redis::cmd("ACL").arg(("SETUSER", "app", acl_rules(&rules))))
        .await;
}

fn as_user(url: &str) -> String {
    url.replace("://", "://app:hunter2@")
}

/// Findings that any test server may have: it has just started, and its version depends on the machine.
const UNAVOIDABLE: [&str; 2] = ["restarted-lately", "known-faults"];

#[test(wire)]
async fn a_good_server_has_nothing_but_notes() {
    let server = RedisServer::builder()
        .append_only()
        .config("appendfsync", "always")
        .start();

    let report = diagnosis(&server.url()).await;
    let rest: Vec<_> = ids(&report)
        .into_iter()
        .filter(|id| !UNAVOIDABLE.contains(id))
        .collect();
    assert!(rest.is_empty(), "{report:?}");
    assert_eq!(report.guarantee.unwrap().id, "P2s");
    assert_eq!(severity(&report, "restarted-lately"), Some(Severity::Note));
    assert_eq!(report.server, server.address().to_string());
    assert!(server.keys().await.is_empty(), "nothing is written");
}

#[test(wire)]
async fn each_weakness_is_found() {
    // The server's settings, the finding that they cause, its severity, and the guarantee.
    for (settings, id, wanted, guarantee) in [
        (vec![], "no-persistence", Severity::Warning, "P1"),
        (vec![("save", "3600 1")], "snapshots-only", Severity::Warning, "P1"),
        (
            vec![("appendonly", "yes"), ("appendfsync", "no")],
            "rarely-synced",
            Severity::Warning,
            "P2",
        ),
        (
            vec![
                ("appendonly", "yes"),
                ("appendfsync", "always"),
                ("no-appendfsync-on-rewrite", "yes"),
            ],
            "unsynced-while-rewriting",
            Severity::Warning,
            "P2",
        ),
        (
            vec![("appendonly", "yes"), ("appendfsync", "everysec")],
            "synced-each-second",
            Severity::Note,
            "P2",
        ),
        (
            vec![("maxmemory", "100mb"), ("maxmemory-policy", "volatile-ttl")],
            "eviction",
            Severity::Serious,
            "P1",
        ),
        (
            vec![("maxmemory-policy", "allkeys-lru")],
            "eviction-without-limit",
            Severity::Note,
            "P1",
        ),
        (vec![("maxmemory", "1")], "memory", Severity::Serious, "P1"),
    ] {
        let server = RedisServer::start();
        for (name, value) in &settings {
            let _: () = server.query(&set(name, value)).await;
        }

        let report = diagnosis(&server.url()).await;
        assert_eq!(severity(&report, id), Some(wanted), "{settings:?}: {report:?}");
        assert_eq!(report.guarantee.unwrap().id, guarantee, "{settings:?}");
        assert!(
            report
                .findings
                .is_sorted_by_key(|finding| std::cmp::Reverse(finding.severity))
        );
        assert!(report.worst() >= Some(wanted));
    }
}

#[test(wire)]
async fn missing_replicas_are_reported_only_if_they_prevent_grants() {
    let server = RedisServer::builder().config("min-replicas-to-write", "1").start();

    // Older servers let a script write despite this setting, so that locks are still granted.
    let write = redis::cmd("EVAL").arg(("redis.call('SET', KEYS[1], 1)", 1, "a")).take();
    let is_refused = write.exec_async(&mut server.connection().await).await.is_err();
    assert_eq!(is_refused, RedisFeature::MinReplicasInScripts.exists());

    let report = diagnosis(&server.url()).await;
    assert_eq!(
        severity(&report, "too-few-replicas"),
        is_refused.then_some(Severity::Serious)
    );
}

#[test(wire)]
async fn open_channels_are_reported_only_with_several_users() {
    let server = RedisServer::start();
    let add_user = async |name: &str, channels: &str| {
        let rules = format!("on >hunter2 ~* +@all {channels}");
        let set = redis::cmd("ACL")
            .arg("SETUSER")
            .arg(name)
            .arg(acl_rules(&rules))
            .to_owned();
        let _: () = server.query(&set).await;
    };
    let open_channels = async || severity(&diagnosis(&server.url()).await, "open-channels");

    assert_eq!(open_channels().await, None, "the default user is alone");

    add_user("shop", "&*").await;
    assert_eq!(open_channels().await, Some(Severity::Warning));

    // A user with limited channels ends the warning, if the server has such rules.
    add_user("store", "resetchannels &redisson_lock__channel:{store:*").await;
    assert_eq!(open_channels().await.is_none(), RedisFeature::ChannelRules.exists());
}

#[test(wire)]
async fn a_master_whose_replicas_do_not_confirm_and_the_replica_are_reported() {
    let master = RedisServer::builder()
        .config("repl-diskless-sync-delay", "0")
        .user("blind", "on >hunter2 ~* &* +@all -config")
        .start();
    let without_settings = format!("redis://blind:hunter2@{}?replicas=0", master.address());

    let replica = RedisServer::start();
    let follow = redis::cmd("REPLICAOF")
        .arg("127.0.0.1")
        .arg(master.address().port())
        .to_owned();
    let _: () = replica.query(&follow).await;
    wait_until("a replica", Duration::from_secs(20), async || {
        let replicas = master.info_field("replication", "connected_slaves").await;
        if replicas == "1" { Ok(()) } else { Err(replicas) }
    })
    .await;

    assert_unguarded_master_is_reported(&master, &without_settings).await;
    assert_only_a_short_lag_limit_guards_the_master(&master).await;

    // The master keeps its short lag limit. A user who may not read that limit gets a note instead of the warning.
    let is_obeyed = RedisFeature::MinReplicasInScripts.exists();
    let replica_url = replica.url();
    let (of_replica, blind) = tokio::join!(diagnosis(&replica_url), diagnosis(&without_settings));
    assert_eq!(
        severity(&blind, "old-master-goes-on"),
        Some(if is_obeyed { Severity::Note } else { Severity::Warning }),
        "{blind:?}"
    );

    assert_eq!(
        severity(&of_replica, "replica"),
        Some(Severity::Serious),
        "{of_replica:?}"
    );
    assert_eq!(of_replica.guarantee, None);
}

/// The user of the URL `without_settings` may not run `CONFIG`, and gets the main warning too.
async fn assert_unguarded_master_is_reported(master: &RedisServer, without_settings: &str) {
    let url = master.url() + "?replicas=0";
    let (report, blind) = tokio::join!(diagnosis(&url), diagnosis(without_settings));
    assert_eq!(
        severity(&blind, "old-master-goes-on"),
        Some(Severity::Warning),
        "{blind:?}"
    );

    assert_eq!(report.guarantee.unwrap().id, "P3");
    for id in ["unconfirmed-replicas", "old-master-goes-on"] {
        assert_eq!(severity(&report, id), Some(Severity::Warning), "{report:?}");
    }
}

/// A master with a long or disabled lag limit still grants alongside the new master.
async fn assert_only_a_short_lag_limit_guards_the_master(master: &RedisServer) {
    let _: () = master.query(&set("min-replicas-to-write", "1")).await;
    let is_obeyed = RedisFeature::MinReplicasInScripts.exists();
    for (lag, guarantee, goes_on) in [
        ("0", "P3", Some(Severity::Warning)),
        ("10", "P3", Some(Severity::Warning)),
        if is_obeyed {
            ("1", "P4", None)
        } else {
            ("1", "P3", Some(Severity::Warning))
        },
    ] {
        let _: () = master.query(&set("min-replicas-max-lag", lag)).await;
        let report = diagnosis(&(master.url() + "?replicas=0")).await;
        assert_eq!(report.guarantee.unwrap().id, guarantee, "{lag}: {report:?}");
        assert_eq!(severity(&report, "old-master-goes-on"), goes_on, "{lag}");
    }
}

#[test(wire)]
async fn checks_that_the_user_may_not_run_are_reported() {
    let server = RedisServer::builder()
        .user("less", "on >hunter2 ~* &* +@all -config -info")
        .start();
    let report = diagnosis(&format!("redis://less:hunter2@{}", server.address())).await;
    for id in ["settings-hidden", "state-hidden"] {
        assert_eq!(severity(&report, id), Some(Severity::Note), "{report:?}");
    }
    assert_eq!(report.guarantee, None, "nothing is guessed");
    assert!(!format!("{report:?}").contains("hunter2"));
}

#[test(wire)]
async fn the_check_of_the_default_user_covers_every_write_of_the_scripts() {
    let server = RedisServer::start();
    let writes: Vec<String> = server.query(redis::cmd("ACL").arg(("CAT", "write"))).await;

    let used = permissions::OBJECT_NEEDS.iter().flat_map(|needs| &needs.commands);
    let logged: BTreeSet<_> = used
        .filter(|command| writes.contains(command))
        .map(|command| if command == "pexpire" { "pexpireat" } else { command })
        .collect();

    assert_eq!(logged, durability::LOGGED_WRITES.map(|(command, _)| command).into());
}

#[test(wire)]
fn the_guide_has_every_row() {
    let table = include_str!("../../../guide/failover.md");
    let (_, shown) = include_str!("../../../../tests/README.md")
        .split_once("| shown by |")
        .unwrap();
    for id in guarantee::IDS {
        assert!(
            table.contains(&format!("\n| {id} | ")),
            "{id} is not in the table of promises"
        );
        assert!(shown.contains(id), "no test is named for {id}");
    }
}

#[test(wire)]
async fn a_failure_to_connect_is_an_error() {
    let server = RedisServer::builder().password("right-hunter2").start();
    let url = format!("redis://:wrong-hunter2@{}", server.address());

    let error = diagnoses(&url).await.unwrap_err();
    assert_matches!(
        &error,
        Error::Refused {
            refusal: Refusal::Permission,
            ..
        }
    );
    assert!(!format!("{error} {error:?}").contains("hunter2"));

    server.kill();
    let error = diagnoses(&server.url()).await.unwrap_err();
    assert!(error.is_unreachable());

    let error = diagnoses("redis://cache.example?require-auth=true").await.unwrap_err();
    assert_invalid(Err::<(), _>(&error), "require-auth is set");
}

fn set(name: &str, value: &str) -> redis::Cmd {
    redis::cmd("CONFIG").arg("SET").arg(name).arg(value).to_owned()
}
