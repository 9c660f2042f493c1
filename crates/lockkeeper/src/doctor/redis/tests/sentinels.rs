//! Diagnoses of a master behind sentinels.

use lockkeeper_testkit::{RedisFeature, ReplicatedGroup};

use super::{Severity, diagnosis, set, severity};

/// The name by which the test kit's sentinels know their master.
const MASTER_NAME: &str = "the-master";

#[test(stores)]
async fn the_sentinels_of_a_master_are_checked() {
    let group = ReplicatedGroup::start().await;
    let report = diagnosis(&group.url()).await;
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
    assert_eq!(severity(&report, "unconfirmed-replicas"), Some(Severity::Warning));
    assert_eq!(severity(&report, "old-master-goes-on"), Some(Severity::Warning));

    // These settings stop a master that has lost its replicas, unless the server ignores them in scripts.
    for name in ["min-replicas-to-write", "min-replicas-max-lag"] {
        let _: () = group.nodes()[0].query(&set(name, "1")).await;
    }
    let guarded = if RedisFeature::MinReplicasInScripts.exists() {
        "P4"
    } else {
        "P3"
    };
    assert_eq!(diagnosis(&group.url()).await.guarantee.unwrap().id, guarded);

    // The master has two replicas. All of them confirm, or some, or more than there are.
    let with = |replicas: u32| format!("{}?replicas={replicas}", group.url());
    let report = diagnosis(&with(2)).await;
    assert_eq!(report.guarantee.unwrap().id, "P5", "{report:?}");
    for id in ["unconfirmed-replicas", "not-all-confirm", "too-few-to-confirm"] {
        assert_eq!(severity(&report, id), None, "{report:?}");
    }

    let report = diagnosis(&with(1)).await;
    assert_eq!(
        severity(&report, "not-all-confirm"),
        Some(Severity::Warning),
        "{report:?}"
    );
    assert_eq!(report.guarantee.unwrap().id, guarded);

    let report = diagnosis(&with(3)).await;
    assert_eq!(
        severity(&report, "too-few-to-confirm"),
        Some(Severity::Serious),
        "{report:?}"
    );

    // The URL lists only two of the three sentinels.
    let hosts: Vec<_> = group.sentinels().iter().map(|one| one.address().to_string()).collect();
    let of = |hosts: &[String]| format!("redis+sentinel://{}/{}", hosts.join(","), MASTER_NAME);
    let report = diagnosis(&of(&hosts[..2])).await;
    assert_eq!(
        severity(&report, "sentinels-unnamed"),
        Some(Severity::Warning),
        "{report:?}"
    );

    // This login may only ask for the master, so the sentinel refuses the doctor's other queries.
    if RedisFeature::SentinelUsers.exists() {
        let user = redis::cmd("ACL")
            .arg(&[
                "SETUSER",
                "app",
                "on",
                ">hunter2",
                "&*",
                "+sentinel|get-master-addr-by-name",
            ])
            .to_owned();
        let _: () = group.sentinels()[2].query(&user).await;

        let url = format!("{}?sentinel-login=app:hunter2", of(&hosts[2..]));
        let report = diagnosis(&url).await;
        assert_eq!(
            severity(&report, "sentinels-hidden"),
            Some(Severity::Note),
            "{report:?}"
        );
        assert_eq!(severity(&report, "sentinels-silent"), None, "{report:?}");
    }

    // One sentinel fails.
    group.sentinels()[2].kill();
    let report = diagnosis(&group.url()).await;
    assert_eq!(
        severity(&report, "sentinels-silent"),
        Some(Severity::Warning),
        "{report:?}"
    );

    // The remaining two cannot reach a quorum of three.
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
