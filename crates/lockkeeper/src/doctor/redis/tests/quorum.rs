//! Diagnoses of a quorum.

use lockkeeper_testkit::RedisServer;

use super::*;

/// The diagnoses of a quorum.
#[derive(Debug)]
struct Report {
    whole: Diagnosis,
    /// In the order of the URL.
    nodes: Vec<Diagnosis>,
}

async fn report_on(servers: &[&RedisServer], parameters: &str) -> Report {
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let mut report = diagnoses(&format!("quorum://{}?{parameters}", hosts.join(",")))
        .await
        .unwrap();
    assert_eq!(report.len(), servers.len() + 1, "the whole, and each node");

    let whole = report.remove(0);
    Report { whole, nodes: report }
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

    assert_five_nodes_guarantee_more_than_three(&all).await;
    assert_nodes_in_quarantine_do_not_count(&all[..3]).await;
    assert_weak_and_dependent_nodes_are_reported(&all[..3]).await;
    // The second and third server now replicate, so the last scene leaves them out.
    assert_dead_nodes_are_reported(&[&servers[0], &servers[3], &servers[4]]).await;
}

async fn assert_five_nodes_guarantee_more_than_three(servers: &[&RedisServer]) {
    let report = report_on(servers, "durable=true").await;
    assert_eq!(report.whole.guarantee.unwrap().id, "P8");

    let report = report_on(&servers[..3], "durable=true").await;
    assert_eq!(report.whole.guarantee.unwrap().id, "P7");
    assert!(ids(&report.whole).is_empty(), "{report:?}");
    for node in &report.nodes {
        assert!(ids(node).iter().all(|id| UNAVOIDABLE.contains(id)), "{node:?}");
    }
}

/// The nodes have only just started, so they are still in their quarantine.
async fn assert_nodes_in_quarantine_do_not_count(servers: &[&RedisServer]) {
    let report = report_on(servers, "quarantine=10m").await;
    assert_eq!(
        severity(&report.whole, "no-quorum"),
        Some(Severity::Serious),
        "{report:?}"
    );
    assert_eq!(
        severity(&report.nodes[0], "does-not-count"),
        Some(Severity::Warning),
        "{report:?}"
    );
}

/// The first node stops syncing each write, and the second becomes a replica of the third.
async fn assert_weak_and_dependent_nodes_are_reported(servers: &[&RedisServer]) {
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

    let report = report_on(servers, "durable=true").await;
    assert_eq!(
        severity(&report.nodes[0], "not-durable"),
        Some(Severity::Serious),
        "{report:?}"
    );
    assert_eq!(
        severity(&report.nodes[1], "replica"),
        Some(Severity::Serious),
        "{report:?}"
    );
    assert_eq!(
        severity(&report.nodes[2], "member-with-replicas"),
        Some(Severity::Warning),
        "{report:?}"
    );
}

/// With one of three nodes down there is none to spare. With two down there is no quorum.
async fn assert_dead_nodes_are_reported(servers: &[&RedisServer]) {
    servers[1].kill();
    let report = report_on(servers, "durable=true").await;
    assert_eq!(
        severity(&report.whole, "no-node-to-spare"),
        Some(Severity::Warning),
        "{report:?}"
    );
    assert_eq!(
        severity(&report.nodes[1], "node-unreachable"),
        Some(Severity::Warning),
        "{report:?}"
    );

    servers[2].kill();
    let report = report_on(servers, "durable=true").await;
    assert_eq!(
        severity(&report.whole, "no-quorum"),
        Some(Severity::Serious),
        "{report:?}"
    );
}

/// The first diagnosis is that of the whole quorum, and those of the nodes follow.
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
