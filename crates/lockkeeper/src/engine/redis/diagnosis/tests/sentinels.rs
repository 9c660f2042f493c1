//! The doctor on a master that sentinels name.

use std::time::Duration;

use lockkeeper_testkit::{ReplicatedGroup, wait_until};

use super::{Severity, diagnosis, set, severity};

/// The name by which the test kit's sentinels know their master.
const MASTER_NAME: &str = "the-master";

#[tokio::test]
async fn the_sentinels_of_a_master_are_checked() {
    let group = ReplicatedGroup::start().await;
    let seen = diagnosis(&group.url()).await;
    assert_eq!(seen.guarantee.unwrap().id, "P3", "{seen:?}");
    let of_sentinels = [
        "too-few-sentinels",
        "sentinels-silent",
        "sentinels-unnamed",
        "sentinels-quorum",
    ];
    for id in of_sentinels {
        assert_eq!(severity(&seen, id), None, "{seen:?}");
    }
    assert_eq!(severity(&seen, "unconfirmed-replicas"), Some(Severity::Warning));
    assert_eq!(severity(&seen, "old-master-goes-on"), Some(Severity::Warning));
    for name in ["min-replicas-to-write", "min-replicas-max-lag"] {
        let _: () = group.nodes()[0].query(&set(name, "1")).await;
    }
    assert_eq!(diagnosis(&group.url()).await.guarantee.unwrap().id, "P4");

    // What was not copied is over before anything is granted by a new master.
    let seen = diagnosis(&format!("{}?quarantine=30s", group.url())).await;
    assert_eq!(severity(&seen, "quarantine"), Some(Severity::Note), "{seen:?}");
    assert_eq!(severity(&seen, "unconfirmed-replicas"), None, "{seen:?}");

    // All replicas confirm, or some, or more than there are.
    let with = |replicas: u32| format!("{}?replicas={replicas}", group.url());
    let seen = diagnosis(&with(2)).await;
    assert_eq!(seen.guarantee.unwrap().id, "P5", "{seen:?}");
    for id in ["unconfirmed-replicas", "not-all-confirm", "too-few-to-confirm"] {
        assert_eq!(severity(&seen, id), None, "{seen:?}");
    }
    let seen = diagnosis(&with(1)).await;
    assert_eq!(severity(&seen, "not-all-confirm"), Some(Severity::Warning), "{seen:?}");
    assert_eq!(seen.guarantee.unwrap().id, "P4");
    let seen = diagnosis(&with(3)).await;
    assert_eq!(
        severity(&seen, "too-few-to-confirm"),
        Some(Severity::Serious),
        "{seen:?}"
    );

    // Two of three sentinels named, then one of the two silent.
    let hosts: Vec<_> = group.sentinels().iter().map(|one| one.address().to_string()).collect();
    let of = |hosts: &[String]| format!("redis+sentinel://{}/{}", hosts.join(","), MASTER_NAME);
    let seen = diagnosis(&of(&hosts[..2])).await;
    assert_eq!(
        severity(&seen, "sentinels-unnamed"),
        Some(Severity::Warning),
        "{seen:?}"
    );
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
    let url = format!("{}?sentinel_user=app&sentinel_password=hunter2", of(&hosts[2..]));
    let seen = diagnosis(&url).await;
    assert_eq!(severity(&seen, "sentinels-hidden"), Some(Severity::Note), "{seen:?}");
    assert_eq!(severity(&seen, "sentinels-silent"), None, "{seen:?}");
    group.sentinels()[2].kill();
    let seen = diagnosis(&group.url()).await;
    assert_eq!(severity(&seen, "sentinels-silent"), Some(Severity::Warning), "{seen:?}");
    let demanding = redis::cmd("SENTINEL")
        .arg(&["SET", MASTER_NAME, "quorum", "3"])
        .to_owned();
    for sentinel in &group.sentinels()[..2] {
        let _: () = sentinel.query(&demanding).await;
    }
    let seen = diagnosis(&group.url()).await;
    assert_eq!(severity(&seen, "sentinels-quorum"), Some(Severity::Serious), "{seen:?}");
}

/// Its clock would end the leases, and number the grants.
#[tokio::test]
async fn a_replica_with_another_clock_is_found() {
    let group = ReplicatedGroup::builder()
        .replicas(1)
        .sentinels(0)
        .own_clocks()
        .start()
        .await;
    let url = group.nodes()[0].url();
    assert_eq!(severity(&diagnosis(&url).await, "replica-clock"), None);
    for ahead in [45_000, -3_000] {
        group.nodes()[1].set_clock(ahead);
        let seen = diagnosis(&url).await;
        assert_eq!(severity(&seen, "replica-clock"), Some(Severity::Warning), "{seen:?}");
    }
}

#[tokio::test]
async fn one_sentinel_is_too_few() {
    let group = ReplicatedGroup::builder().sentinels(1).start().await;
    let seen = diagnosis(&group.url()).await;
    assert_eq!(
        severity(&seen, "too-few-sentinels"),
        Some(Severity::Warning),
        "{seen:?}"
    );
}

#[tokio::test]
async fn a_sentinel_in_doubt_of_the_master_and_one_with_another_are_found() {
    let group = ReplicatedGroup::start().await;
    let seen = diagnosis(&group.url()).await;
    for id in ["master-suspected", "sentinels-disagree"] {
        assert_eq!(severity(&seen, id), None, "{seen:?}");
    }
    let odd = &group.sentinels()[2];
    let tell = |words: &[&str]| redis::cmd("SENTINEL").arg(words).to_owned();

    // It looks in as somebody to whom the master does not answer, and one vote alone makes no failover.
    let mute = redis::cmd("ACL")
        .arg(&["SETUSER", "mute", "on", ">hunter2", "-@all", "+auth"])
        .to_owned();
    let _: () = group.nodes()[0].query(&mute).await;
    for (name, value) in [
        ("down-after-milliseconds", "100"),
        ("auth-user", "mute"),
        ("auth-pass", "hunter2"),
    ] {
        let _: () = odd.query(&tell(&["SET", MASTER_NAME, name, value])).await;
    }
    wait_until("doubt of the master", Duration::from_secs(20), async || {
        let seen = diagnosis(&group.url()).await;
        match severity(&seen, "master-suspected") {
            Some(Severity::Warning) => Ok(()),
            _ => Err(seen),
        }
    })
    .await;

    let _: () = odd.query(&tell(&["REMOVE", MASTER_NAME])).await;
    let another = group.nodes()[1].address();
    let (host, port) = (another.ip().to_string(), another.port().to_string());
    let _: () = odd.query(&tell(&["MONITOR", MASTER_NAME, &host, &port, "2"])).await;
    let seen = diagnosis(&group.url()).await;
    assert_eq!(
        severity(&seen, "sentinels-disagree"),
        Some(Severity::Warning),
        "{seen:?}"
    );
}
