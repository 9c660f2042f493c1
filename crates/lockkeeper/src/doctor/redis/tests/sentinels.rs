//! Diagnoses of a master behind sentinels.

use std::collections::BTreeMap;
use std::time::Duration;

use lockkeeper_testkit::{RedisFeature, RedisServer, Relay, ReplicatedGroup, wait_until};

use super::{Diagnosis, Severity, diagnosis, finding, ids, set, set_user, severity};

/// The name by which the test kit's sentinels know their master.
const MASTER_NAME: &str = "the-master";

#[test(stores)]
async fn the_sentinels_of_a_master_are_checked() {
    let group = ReplicatedGroup::builder()
        .down_after(Duration::from_mins(1))
        .start()
        .await;

    assert_healthy_sentinels_have_no_findings(&group).await;
    assert_a_slow_failover_is_reported(&group).await;
    assert_min_replicas_raise_the_guarantee(&group).await;
    assert_all_replicas_must_confirm(&group).await;
    assert_an_unlisted_sentinel_is_reported(&group).await;
    if RedisFeature::SentinelUsers.exists() {
        assert_a_restricted_login_is_not_taken_for_silence(&group).await;
        assert_one_address_needs_both_checks(&group).await;
    }

    group.sentinels()[2].kill();
    assert_a_silent_sentinel_is_reported(&group).await;
    assert_an_unreachable_quorum_is_reported(&group).await;
}

/// A URL that lists only these sentinels.
fn url_of(sentinels: &[RedisServer]) -> String {
    let hosts: Vec<_> = sentinels
        .iter()
        .map(|sentinel| sentinel.address().to_string())
        .collect();
    format!("redis+sentinel://{}/{MASTER_NAME}", hosts.join(","))
}

/// Older servers ignore `min-replicas-to-write` in scripts, so it does not raise their guarantee.
fn guarantee_with_min_replicas() -> &'static str {
    if RedisFeature::MinReplicasInScripts.exists() {
        "P4"
    } else {
        "P3"
    }
}

async fn assert_healthy_sentinels_have_no_findings(group: &ReplicatedGroup) {
    let report = diagnosis(&(group.url() + "?replicas=0")).await;
    assert_eq!(report.guarantee.unwrap().id, "P3", "{report:?}");

    let of_sentinels = [
        "too-few-sentinels",
        "sentinels-silent",
        "sentinels-unnamed",
        "sentinels-quorum",
    ];
    for id in of_sentinels {
        assert_eq!(severity(&report, id), None, "{report:?}");
    }

    // Without confirmation, the default settings of the master cause warnings.
    assert_eq!(severity(&report, "unconfirmed-replicas"), Some(Severity::Warning));
    assert_eq!(severity(&report, "old-master-goes-on"), Some(Severity::Warning));
}

async fn assert_a_slow_failover_is_reported(group: &ReplicatedGroup) {
    for (down_after, expected) in [("10000", None), ("60000", Some(Severity::Note))] {
        for sentinel in group.sentinels() {
            let setting = ["SET", MASTER_NAME, "down-after-milliseconds", down_after];
            let _: () = sentinel.query(redis::cmd("SENTINEL").arg(&setting)).await;
        }

        let report = diagnosis(&group.url()).await;
        assert_eq!(severity(&report, "slow-failover"), expected, "{report:?}");
    }
}

/// These settings stop a master that has lost its replicas. They stay for the later scenes.
async fn assert_min_replicas_raise_the_guarantee(group: &ReplicatedGroup) {
    for name in ["min-replicas-to-write", "min-replicas-max-lag"] {
        let _: () = group.nodes()[0].query(&set(name, "1")).await;
    }

    let report = diagnosis(&(group.url() + "?replicas=0")).await;
    assert_eq!(report.guarantee.unwrap().id, guarantee_with_min_replicas());
}

/// The master has two replicas. The URL asks for confirmation by both, by one, or by more than there are.
async fn assert_all_replicas_must_confirm(group: &ReplicatedGroup) {
    let confirmed_by = |replicas: u32| format!("{}?replicas={replicas}", group.url());

    let report = diagnosis(&confirmed_by(2)).await;
    assert_eq!(report.guarantee.unwrap().id, "P5", "{report:?}");
    for id in ["unconfirmed-replicas", "not-all-confirm", "too-few-to-confirm"] {
        assert_eq!(severity(&report, id), None, "{report:?}");
    }

    let report = diagnosis(&confirmed_by(1)).await;
    assert_eq!(
        severity(&report, "not-all-confirm"),
        Some(Severity::Warning),
        "{report:?}"
    );
    assert_eq!(report.guarantee.unwrap().id, guarantee_with_min_replicas());

    let report = diagnosis(&confirmed_by(3)).await;
    assert_eq!(
        severity(&report, "too-few-to-confirm"),
        Some(Severity::Serious),
        "{report:?}"
    );
}

async fn assert_an_unlisted_sentinel_is_reported(group: &ReplicatedGroup) {
    let two_of_three = &group.sentinels()[..2];
    let report = diagnosis(&url_of(two_of_three)).await;
    assert_eq!(
        severity(&report, "sentinels-unnamed"),
        Some(Severity::Warning),
        "{report:?}"
    );
}

/// Diagnoses these sentinels as a user who may ask for the master's address, and has these further `rules`.
async fn restricted_diagnosis(sentinels: &[RedisServer], rules: &[&str]) -> Diagnosis {
    let user = [
        "SETUSER",
        "app",
        "reset",
        "on",
        ">hunter2",
        "&*",
        "+sentinel|get-master-addr-by-name",
    ];
    for sentinel in sentinels {
        let _: () = sentinel.query(redis::cmd("ACL").arg(&user).arg(rules)).await;
    }

    diagnosis(&format!("{}?sentinel-login=app:hunter2", url_of(sentinels))).await
}

async fn assert_a_restricted_login_is_not_taken_for_silence(group: &ReplicatedGroup) {
    let report = restricted_diagnosis(&group.sentinels()[1..], &[]).await;

    assert_eq!(
        severity(&report, "sentinels-hidden"),
        Some(Severity::Note),
        "{report:?}"
    );
    assert_eq!(severity(&report, "sentinels-silent"), None, "{report:?}");
    assert_eq!(severity(&report, "too-few-sentinels"), None, "{report:?}");
}

async fn assert_one_address_needs_both_checks(group: &ReplicatedGroup) {
    let one = &group.sentinels()[2..];
    let both = ["+sentinel|master", "+sentinel|ckquorum"];

    for rule in both {
        let report = restricted_diagnosis(one, &[rule]).await;
        let found = severity(&report, "sentinel-unchecked");
        assert_eq!(found, Some(Severity::Warning), "{rule}: {report:?}");
    }

    let report = restricted_diagnosis(one, &both).await;
    assert_eq!(severity(&report, "sentinel-unchecked"), None, "{report:?}");
}

async fn assert_a_silent_sentinel_is_reported(group: &ReplicatedGroup) {
    let report = diagnosis(&group.url()).await;
    assert_eq!(
        severity(&report, "sentinels-silent"),
        Some(Severity::Warning),
        "{report:?}"
    );
}

/// The two remaining sentinels cannot reach a quorum of three.
async fn assert_an_unreachable_quorum_is_reported(group: &ReplicatedGroup) {
    let demanding = redis::cmd("SENTINEL")
        .arg(&["SET", MASTER_NAME, "quorum", "3"])
        .to_owned();
    for sentinel in &group.sentinels()[..2] {
        let _: () = sentinel.query(&demanding).await;
    }

    let report = diagnosis(&group.url()).await;
    assert_eq!(
        severity(&report, "sentinels-quorum"),
        Some(Severity::Serious),
        "{report:?}"
    );
}

/// After a failover, the replica's clock would expire leases and determine tokens.
#[test(stores)]
async fn a_replica_with_another_clock_is_found() {
    lockkeeper_testkit::needs!(lockkeeper_testkit::Need::CCompiler);
    let group = ReplicatedGroup::builder()
        .replicas(1)
        .sentinels(0)
        .own_clocks()
        .start()
        .await;
    let url = group.nodes()[0].url();
    assert_eq!(severity(&diagnosis(&url).await, "replica-clock"), None);

    for ahead_ms in [45_000, -3_000] {
        group.nodes()[1].set_clock(ahead_ms);
        let report = diagnosis(&url).await;
        assert_eq!(
            severity(&report, "replica-clock"),
            Some(Severity::Warning),
            "{report:?}"
        );
    }
}

#[test(stores)]
async fn one_sentinel_is_too_few() {
    let group = ReplicatedGroup::builder().sentinels(1).start().await;
    let report = diagnosis(&group.url()).await;
    assert_eq!(
        severity(&report, "too-few-sentinels"),
        Some(Severity::Warning),
        "{report:?}"
    );
}

#[test(stores)]
async fn disagreeing_sentinels_are_reported() {
    let group = ReplicatedGroup::start().await;
    let report = diagnosis(&group.url()).await;
    assert_eq!(severity(&report, "sentinels-disagree"), None, "{report:?}");

    // One sentinel is told that a replica is the master.
    let odd = &group.sentinels()[2];
    let sentinel_command = |words: &[&str]| redis::cmd("SENTINEL").arg(words).to_owned();

    let _: () = odd.query(&sentinel_command(&["REMOVE", MASTER_NAME])).await;
    let another = group.nodes()[1].address();
    let host = another.ip().to_string();
    let port = another.port().to_string();
    let _: () = odd
        .query(&sentinel_command(&["MONITOR", MASTER_NAME, &host, &port, "2"]))
        .await;

    let report = diagnosis(&group.url()).await;
    assert_eq!(
        severity(&report, "sentinels-disagree"),
        Some(Severity::Warning),
        "{report:?}"
    );
}

#[test(stores)]
async fn dead_sentinels_are_found_although_the_url_does_not_list_them() {
    let group = ReplicatedGroup::builder().replicas(0).start().await;
    let (listed, unlisted) = group.sentinels().split_at(1);

    for sentinel in unlisted {
        sentinel.kill();
    }

    wait_for_dead_peers(listed, 2).await;

    let report = diagnosis(&url_of(listed)).await;

    let dead = finding(&report, "dead-sentinels");
    assert_eq!(dead.severity, Severity::Serious);
    assert!(dead.why.contains("No failover"), "{dead:?}");
    assert!(dead.why.contains("all locks stop"), "{dead:?}");
    assert_eq!(findings_about_peers(&report), ["dead-sentinels"]);
}

/// Waits until each of these sentinels reports `count` peers as down.
async fn wait_for_dead_peers(sentinels: &[RedisServer], count: usize) {
    for sentinel in sentinels {
        wait_until("peers that are down", Duration::from_secs(30), async || {
            let peers = known_to(sentinel, "SENTINELS").await;
            peers.iter().filter(|peer| peer["flags"].contains("s_down")).count() == count
        })
        .await;
    }
}

async fn known_to(sentinel: &RedisServer, what: &str) -> Vec<BTreeMap<String, String>> {
    sentinel.query(redis::cmd("SENTINEL").arg((what, MASTER_NAME))).await
}

fn findings_about_peers(report: &Diagnosis) -> Vec<&'static str> {
    ids(report).into_iter().filter(|id| id.contains("sentinels")).collect()
}

#[test(stores)]
async fn the_first_dead_sentinel_is_reported_once() {
    let group = ReplicatedGroup::builder().replicas(0).sentinels(4).start().await;
    let (live, gone) = group.sentinels().split_at(3);
    gone[0].kill();
    wait_for_dead_peers(live, 1).await;

    for (url, id) in [(url_of(live), "dead-sentinels"), (group.url(), "sentinels-silent")] {
        let report = diagnosis(&url).await;

        let dead = finding(&report, id);
        assert_eq!(dead.severity, Severity::Warning);
        assert!(dead.found.ends_with(&gone[0].address().to_string()), "{dead:?}");
        assert!(dead.remedy.contains("SENTINEL RESET"), "{dead:?}");
        assert!(dead.remedy.contains("Replacing sentinels or members"), "{dead:?}");
        assert_eq!(findings_about_peers(&report), [id]);
    }
}

#[test(long)]
async fn as_many_dead_sentinels_as_live_ones_prevent_only_the_failover() {
    let group = ReplicatedGroup::builder().replicas(0).sentinels(4).start().await;
    let (live, gone) = group.sentinels().split_at(2);
    for sentinel in gone {
        sentinel.kill();
    }
    wait_for_dead_peers(live, 2).await;

    let report = diagnosis(&url_of(live)).await;

    let dead = finding(&report, "dead-sentinels");
    assert_eq!(dead.severity, Severity::Serious);
    assert!(!dead.why.contains("all locks stop"), "{dead:?}");
    assert_eq!(findings_about_peers(&report), ["dead-sentinels"]);

    // The remedy removes the finding.
    for sentinel in live {
        let () = sentinel.query(redis::cmd("SENTINEL").arg(("RESET", MASTER_NAME))).await;
    }
    assert_eq!(severity(&diagnosis(&url_of(live)).await, "dead-sentinels"), None);
}

/// After a reset, each of these sentinels could lead a failover without the others.
#[test(long)]
async fn sentinels_that_cannot_log_in_to_each_other_are_not_taken_for_dead() {
    RedisFeature::SentinelUsers.require();
    let group = ReplicatedGroup::builder().replicas(0).start().await;
    for sentinel in group.sentinels() {
        set_user(sentinel, "+@all").await;
        let () = sentinel
            .query(redis::cmd("ACL").arg(("SETUSER", "default", "-ping")))
            .await;
    }
    wait_for_dead_peers(group.sentinels(), 2).await;

    let report = diagnosis(&format!("{}?sentinel-login=app:hunter2", group.url())).await;

    assert_eq!(findings_about_peers(&report), ["sentinels-quorum"]);
}

#[test(long)]
async fn a_replica_with_two_addresses_counts_once() {
    let group = ReplicatedGroup::builder().replicas(1).start().await;
    let replica = &group.nodes()[1];
    let second_address = Relay::start(replica.address());
    let port = second_address.address().port().to_string();
    let () = replica.query(&set("replica-announce-port", &port)).await;
    let () = replica
        .query(redis::cmd("CLIENT").arg(("KILL", "TYPE", "master")))
        .await;
    for sentinel in group.sentinels() {
        wait_until("both addresses", Duration::from_mins(1), async || {
            let entries = known_to(sentinel, "REPLICAS").await;
            entries.len() == 2 && entries[0]["runid"] == entries[1]["runid"]
        })
        .await;
    }

    let report = diagnosis(&(group.url() + "?replicas=1")).await;

    assert_eq!(severity(&report, "absent-replicas"), None, "{report:#?}");
    assert_eq!(report.guarantee.unwrap().id, "P5", "{report:#?}");
}
