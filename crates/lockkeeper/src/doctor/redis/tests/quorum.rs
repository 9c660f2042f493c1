//! Diagnoses of a quorum.

use lockkeeper_testkit::RedisServer;

use super::*;

/// Returns the diagnosis of the whole, and then that of each server in order.
async fn quorum(servers: &[&RedisServer], parameters: &str) -> Vec<Diagnosis> {
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let report = diagnoses(&format!("quorum://{}?{parameters}", hosts.join(",")))
        .await
        .unwrap();
    assert_eq!(report.len(), servers.len() + 1, "the whole, and each node");
    report
}

#[test(stores)]
async fn a_quorum_is_checked_as_a_whole_and_node_by_node() {
    let durable = || {
        RedisServer::builder()
            .append_only()
            .config("appendfsync", "always")
            .start()
    };
    let servers: Vec<_> = (0..5).map(|_| durable()).collect();
    let all: Vec<_> = servers.iter().collect();

    // Five durable nodes give a stronger guarantee than three.
    let report = quorum(&all, "durable=true").await;
    assert_eq!(report[0].guarantee.unwrap().id, "P8");

    let report = quorum(&all[..3], "durable=true").await;
    assert_eq!(report[0].guarantee.unwrap().id, "P7");
    assert!(ids(&report[0]).is_empty(), "{report:?}");
    for node in &report[1..] {
        assert!(ids(node).iter().all(|id| UNAVOIDABLE.contains(id)), "{node:?}");
    }

    // The nodes have only just started, so they are still in their quarantine and do not count.
    let report = quorum(&all[..3], "quarantine=10m").await;
    assert_eq!(severity(&report[0], "no-quorum"), Some(Severity::Serious), "{report:?}");
    assert_eq!(
        severity(&report[1], "does-not-count"),
        Some(Severity::Warning),
        "{report:?}"
    );

    // One node is not durable, and another is not independent.
    let _: () = servers[0].query(&set("appendfsync", "everysec")).await;
    let follow = redis::cmd("REPLICAOF")
        .arg("127.0.0.1")
        .arg(servers[2].address().port())
        .to_owned();
    let _: () = servers[1].query(&follow).await;
    wait_until("a replica", Duration::from_secs(20), async || {
        let replicas = servers[2].info_field("replication", "connected_slaves").await;
        if replicas == "1" { Ok(()) } else { Err(replicas) }
    })
    .await;

    let report = quorum(&all[..3], "durable=true").await;
    assert_eq!(
        severity(&report[1], "not-durable"),
        Some(Severity::Serious),
        "{report:?}"
    );
    assert_eq!(severity(&report[2], "replica"), Some(Severity::Serious), "{report:?}");
    assert_eq!(
        severity(&report[3], "member-with-replicas"),
        Some(Severity::Warning),
        "{report:?}"
    );

    // With one node down there is none to spare. With two down there is no quorum.
    let three = [&servers[0], &servers[3], &servers[4]];
    servers[3].kill();
    let report = quorum(&three, "durable=true").await;
    assert_eq!(
        severity(&report[0], "no-node-to-spare"),
        Some(Severity::Warning),
        "{report:?}"
    );
    assert_eq!(
        severity(&report[2], "node-unreachable"),
        Some(Severity::Warning),
        "{report:?}"
    );

    servers[4].kill();
    let report = quorum(&three, "durable=true").await;
    assert_eq!(severity(&report[0], "no-quorum"), Some(Severity::Serious), "{report:?}");
}

#[test(stores)]
async fn a_duplicate_node_and_a_hidden_uptime_are_reported() {
    // The third node is a proxy in front of the first.
    let servers = [RedisServer::start(), RedisServer::start()];
    let twice = lockkeeper_testkit::Proxy::start(servers[0].address());
    let hosts = [servers[0].address(), servers[1].address(), twice.address()].map(|host| host.to_string());
    let report = diagnoses(&format!("quorum://{}", hosts.join(","))).await.unwrap();
    assert_eq!(
        severity(&report[0], "same-server"),
        Some(Severity::Serious),
        "{report:?}"
    );

    // A user without `INFO` cannot read a node's uptime.
    let blind = || {
        RedisServer::builder()
            .user("blind", "on >hunter2 ~* &* +@all -info")
            .start()
    };
    let servers = [blind(), blind(), blind()];
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();

    let report = diagnoses(&format!("quorum://blind:hunter2@{}", hosts.join(",")))
        .await
        .unwrap();
    assert_eq!(
        severity(&report[1], "uptime-hidden"),
        Some(Severity::Serious),
        "{report:?}"
    );
    assert!(!format!("{report:?}").contains("hunter2"));
}
