//! Tests the command `doctor`. Its trial locks have timeouts of their own, so a slow machine can change its verdict.

use std::assert_matches;

use lockkeeper_testkit::wait_until;
use zookeeper_client::{Acls, CreateMode};

use super::*;
use crate::console::fixture::Console;

/// Repeats the diagnosis until it has all `parts`, because a busy machine may cause an election at any time.
async fn wait_for_report(url: &str, parts: &[&str]) -> String {
    wait_until(&parts.join(" "), TIMEOUT, async || {
        let report = text(&run(url, &["doctor"]).stdout);
        if parts.iter().all(|part| report.contains(part)) {
            Ok(report)
        } else {
            Err(report)
        }
    })
    .await
}

#[test(multi_thread, long = Store::ALL)]
async fn a_single_member_is_a_warning(store: Store) {
    let url = fresh_url(SessionStore::Consensus(store)).await;

    let report = assert_exit(exit::WEAKENED, &url, "doctor");
    for part in [
        "1 voting member, session timeout 30s",
        "[too-few-members]",
        // The name of the store, and the start of its version.
        &format!("{} 3.", store.scheme()),
    ] {
        assert_contains(&report.to_lowercase(), part);
    }
    assert!(!report.contains("note: "), "{report}");

    // ZooKeeper's sessions should last six ticks, which is more than the default lease if a tick has 10 s.
    if store == Store::ZooKeeper {
        wait_for_report(&format!("{url}?tick=10s"), &["a session of 60s [session-limits]"]).await;
    }
}

#[test(multi_thread, timed = [Store::Etcd], long = [Store::ZooKeeper])]
async fn a_lock_is_tried_and_nothing_is_left(store: Store) {
    let ensemble = Ensemble::shared(store).await;
    let root = ensemble.fresh_root();

    let report: Value =
        serde_json::from_str(&assert_exit(exit::WEAKENED, &(ensemble.url() + &root), "doctor --json")).unwrap();
    let trials = report["servers"][0]["trials"].as_array().unwrap();
    let verdicts: Vec<_> = trials.iter().map(|trial| &trial["verdict"]).collect();
    assert_eq!(verdicts, ["works"; 2], "{report:#}");

    if store == Store::Etcd {
        assert_eq!(etcdctl(ensemble, &format!("get --prefix --keys-only {root}/")), "");
        return;
    }

    // ZooKeeper removes empty container nodes only later, so those may remain. Each node must look like one: it belongs
    // to no session, and has no data except Lockkeeper's signature.
    let client = zookeeper_client(ensemble).await;
    let mut paths = vec![root];
    while let Some(path) = paths.pop() {
        if let Ok((data, stat)) = client.get_data(&path).await
            && let Ok(children) = client.list_children(&path).await
        {
            assert_matches!(&data[..], b"" | b"lockkeeper", "{path}");
            assert_eq!(stat.ephemeral_owner, 0, "{path}");
            paths.extend(children.iter().map(|child| format!("{path}/{child}")));
        }
    }
}

#[test(multi_thread, long = Store::ALL)]
async fn failed_members_are_counted(store: Store) {
    let ensemble = Ensemble::start(store, 3).await;
    let url = ensemble.url();

    let report = wait_for_report(&url, &["3 voting members", ", leader", ", follower"]).await;
    let mut warnings = report
        .lines()
        .filter(|line| line.contains("warning: ") || line.contains("serious: "));
    assert!(warnings.all(|line| line.contains("[known-faults]")), "{report}");

    // A URL that mixes the members of two ensembles.
    let mixed = [ensemble.addresses(), Ensemble::shared(store).await.addresses()].concat();
    wait_for_report(&ensemble.url_of(&mixed), &["[separate-ensembles]"]).await;

    // Without one follower, the other two members still have a majority.
    let leader = ensemble.leader().await;
    ensemble.kill((leader + 1) % 3);
    wait_for_report(&url, &["[no-member-to-spare]", "[member-unavailable]"]).await;

    // Without the leader too, they have none.
    ensemble.kill(leader);
    assert_contains(&assert_exit(exit::BROKEN, &url, "doctor"), "[no-quorum]");
    let report = wait_for_report(&url, &["[no-quorum]", "[no-leader]"]).await;
    assert_eq!(report.matches("[member-unavailable]").count(), 2, "{report}");
    assert!(!report.contains("Restart"), "{report}");
}

async fn wait_for_healthy_console(url: &str) {
    let console = Console::at(url, &[], &[]).await;
    wait_until("the probe succeeds", TIMEOUT, async || {
        console.get("/health").status == 200
    })
    .await;
}

#[test(long, multi_thread)]
async fn a_restricted_user_of_etcd_is_tested_with_a_lock() {
    let ensemble = Ensemble::builder(Store::Etcd).option("bcrypt-cost", 4).start().await;
    for line in [
        "user add root:secret",
        "user add app:canary",
        "role add app",
        "role grant-permission --prefix app readwrite order:",
        "role grant-permission --prefix app readwrite lockkeeper_",
        "user grant-role app app",
        "auth enable",
    ] {
        etcdctl(&ensemble, line);
    }

    // The user may lock names that begin with "order:". The single member still weakens the guarantees.
    let url = ensemble.url().replace("://", "://app:canary@");
    assert!(!assert_exit(exit::WEAKENED, &url, "doctor --name order:1").contains("forbidden"));
    assert_contains(
        &assert_exit(exit::BROKEN, &url, "doctor --name invoice:1"),
        "[permissions]",
    );
    assert_contains(
        &assert_exit(exit::FAILURE, &url.replace("canary", "wrong"), "doctor"),
        "password",
    );

    assert_exit(0, &url, "ls order:*");
    wait_for_healthy_console(&url).await;
}

#[test(long, multi_thread)]
async fn a_restricted_user_of_zookeeper_is_tested_with_a_lock() {
    let ensemble = Ensemble::shared(Store::ZooKeeper).await;
    let root = ensemble.fresh_root();

    // Only the user "app" may write below the root. Everybody may read the root itself.
    let client = zookeeper_client(ensemble).await;
    client.auth("digest", b"app:canary").await.unwrap();
    let private = CreateMode::Persistent.with_acls(Acls::creator_all());
    client.mkdir(&format!("{root}/lockkeeper"), &private).await.unwrap();
    let readable = [&*Acls::creator_all(), &*Acls::anyone_read()].concat();
    client.set_acl(&root, &readable, None).await.unwrap();

    let url = ensemble.url() + &root;
    assert_exit(exit::WEAKENED, &url.replace("://", "://app:canary@"), "doctor");
    assert_contains(&assert_exit(exit::BROKEN, &url, "doctor"), "[permissions]");
    wait_for_healthy_console(&url).await;
}

#[test(long, multi_thread)]
async fn an_alarm_of_etcd_is_serious() {
    let ensemble = Ensemble::builder(Store::Etcd)
        .option("quota-backend-bytes", 100_000)
        .start()
        .await;

    // This value exceeds the quota, which raises the alarm.
    ensemble
        .etcdctl()
        .args(["put", "large", &"x".repeat(100_000)])
        .output()
        .unwrap();

    wait_for_report(&ensemble.url(), &["serious: an alarm", "NOSPACE", "[cannot-lock]"]).await;
}
